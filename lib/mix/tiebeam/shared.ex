# Services are fetched and cross-compiled by the same code as the NIF. `mix.exs` loads that code
# before anything is compiled, so it is compiled here under other names.
for {module, file} <- [{Mix.Tiebeam.Prebuilt, "prebuilt.ex"}, {Mix.Tiebeam.Target, "target.ex"}] do
  defmodule module do
    path = Path.expand("../../../native/tiebeam_nif/#{file}", __DIR__)
    @external_resource path
    {:defmodule, _meta, [_name, [do: body]]} = Code.string_to_quoted!(File.read!(path))
    Code.eval_quoted(body, [], __ENV__)
  end
end
