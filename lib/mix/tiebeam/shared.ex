# Services are fetched and cross-compiled by the same code as the NIF. `mix.exs` loads that code
# before anything is compiled, so it is compiled here under other names.
for {module, file} <- [
      {Mix.Tiebeam.Permissions, "permissions.ex"},
      {Mix.Tiebeam.Prebuilt, "prebuilt.ex"},
      {Mix.Tiebeam.Prebuilt.Download, "download.ex"},
      {Mix.Tiebeam.Target, "target.ex"}
    ] do
  defmodule module do
    path = Path.expand("../../../native/tiebeam_nif/#{file}", __DIR__)
    @external_resource path

    {:defmodule, _meta, [_name, [do: body]]} =
      path
      |> File.read!()
      |> Code.string_to_quoted!()
      |> Macro.prewalker()
      |> Enum.find(&match?({:defmodule, _meta, _arguments}, &1))

    Code.eval_quoted(body, [], __ENV__)
  end
end
