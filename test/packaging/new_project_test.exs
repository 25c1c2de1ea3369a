# Smoke test for each OTP and Elixir pair: a new mix project adds the files of the Hex package,
# compiles them, joins a Rust node and calls it by name. Both sides come from examples/names.
#
# Each pair has its own module, so that they run concurrently. No other test runs beside them.
pairs =
  for prefix <- Support.Releases.prefixes(), do: {Path.basename(prefix), Path.join(prefix, "bin")}

for {name, programs} <- [{"default", nil} | pairs] do
  defmodule Module.concat(NewProjectTest, name) do
    use Support.NodeCase, async: true

    alias Support.{Net, OsProcess, Scratch, UserShell}

    @moduletag releases: if(programs, do: true, else: :default)
    @programs programs

    test "a new project compiles and calls a Rust node" do
      epmd = {"ERL_EPMD_PORT", "#{Net.free_port()}"}
      # One build of the NIF loads on every release.
      nif = {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")}
      options = [programs: @programs, env: [epmd, nif]]

      dir = Scratch.dir()
      UserShell.build_package(Path.join(dir, "package"), "http://127.0.0.1", [])
      project = UserShell.new_project(dir, "../package", options)
      refute UserShell.run!("mix compile --warnings-as-errors", project, options) =~ ~r/warning/i

      example = Path.join(UserShell.target_dir(), "debug/examples/names")
      rust = start_supervised!({OsProcess, {example, [], env: Map.new([epmd]), label: "names"}})
      assert {:ok, _} = OsProcess.await_line(rust, ~r/is up/)

      File.cp!("examples/names/run.exs", Path.join(project, "run.exs"))
      command = "elixir --name app@127.0.0.1 --cookie example -S mix run run.exs"
      output = UserShell.run!(command, project, options)
      assert output =~ "pricing: on names@127.0.0.1"
      assert output =~ "3 times apple: 60"
    end
  end
end
