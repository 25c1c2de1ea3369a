# Smoke test for each OTP and Elixir pair: a new mix project adds the package, compiles it, joins
# a Rust node and calls it by name. Both sides come from examples/names.
defmodule NewProjectTest do
  use Support.NodeCase

  alias Support.{Net, OsProcess, Outside, Releases, Scratch}

  @moduletag :releases

  @installations [{"the default installation", nil}] ++
                   for(
                     prefix <- Releases.prefixes(),
                     do: {Path.basename(prefix), Path.join(prefix, "bin")}
                   )

  for {name, programs} <- @installations do
    test "a new project compiles without warnings and calls a Rust node by name: #{name}" do
      epmd = {"ERL_EPMD_PORT", "#{Net.free_port()}"}
      # One build of the NIF loads on every release.
      nif = {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")}
      options = [programs: unquote(programs), env: [epmd, nif]]

      project = new_project(options)
      refute Outside.run!("mix compile --warnings-as-errors", project, options) =~ ~r/warning/i

      example = Path.expand("debug/examples/names", System.get_env("CARGO_TARGET_DIR", "target"))
      rust = start_supervised!({OsProcess, {example, [], env: Map.new([epmd]), label: "names"}})
      assert {:ok, _} = OsProcess.await_line(rust, ~r/is up/)

      File.cp!("examples/names/run.exs", Path.join(project, "run.exs"))

      output =
        Outside.run!(
          "elixir --name app@127.0.0.1 --cookie example -S mix run run.exs",
          project,
          options
        )

      assert output =~ "pricing: on names@127.0.0.1"
      assert output =~ "3 times apple: 60"
    end
  end

  defp new_project(options) do
    folder = Scratch.folder()
    Outside.run!("mix new my_app --sup", folder, options)
    project = Path.join(folder, "my_app")
    manifest = Path.join(project, "mix.exs")
    dependency = "{:tiebeam, path: #{inspect(File.cwd!())}}"

    File.write!(
      manifest,
      Regex.replace(~r/# \{:dep_from_hexpm.*/, File.read!(manifest), dependency)
    )

    project
  end
end
