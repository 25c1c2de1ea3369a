# Follows the guide "Rust services" in a project outside the checkout, which depends on the files
# of the Hex package: generate, test, edit, kill, release.
defmodule ServiceInstallationTest do
  use ExUnit.Case, async: false

  alias Support.{Net, Scratch, UserShell}

  @moduletag :full
  @moduletag timeout: 900_000

  @guide "docs/services.md"

  test "a generated service runs in a release" do
    dir = Scratch.dir()

    env = [
      {"ERL_EPMD_PORT", "#{Net.free_port()}"},
      {"CARGO_TARGET_DIR", UserShell.projects_target_dir()},
      # One environment for all steps compiles the package once, and without optimization.
      {"MIX_ENV", "test"}
    ]

    project = new_project(dir)
    run = &UserShell.run!(&1, project, env: env)

    output = run.("mix tiebeam.gen.service billing --no-nif")
    assert output =~ "* updating lib/my_app/application.ex"
    assert {output, 1} = UserShell.run("mix tiebeam.gen.service billing", project, env: env)
    assert output =~ "already exists"
    run.("mix format --check-formatted")
    UserShell.run!("cargo fmt --check", Path.join(project, "native/billing"))

    # All test projects share the builds of these versions.
    File.cp!("Cargo.lock", Path.join(project, "native/billing/Cargo.lock"))
    assert run.("cargo test --manifest-path native/billing/Cargo.toml") =~ "1 passed"
    output = run.("mix compile --warnings-as-errors")
    assert output =~ "Compiling billing"
    refute output =~ "warning"
    assert run.("mix test") =~ ~r/ 0 failures|Result: \d+ passed/

    File.write!(Path.join(project, "guide.rs"), block("rust,no_run"))
    File.write!(Path.join(project, "session.exs"), session())
    assert run.("mix run session.exs") =~ "the session has passed"

    run.("mix release")
    release = Path.join(dir, "release")
    File.rename!(Path.join(project, "_build/test/rel/my_app"), release)
    File.rm_rf!(project)
    assert Path.wildcard("#{release}/**/tiebeam_nif.*") == []
    script = "Application.ensure_all_started(:my_app);IO.inspect(MyApp.Billing.add(20,22))"
    options = [env: env, programs: UserShell.rust(Path.join(dir, "no_rust"), "0.0.0")]
    assert UserShell.run!("#{release}/bin/my_app eval #{script}", dir, options) =~ ~r/^42$/m
  end

  defp new_project(dir) do
    package = Path.join(dir, "package")
    UserShell.build_package(package, "http://127.0.0.1", [])
    project = UserShell.new_project(dir, "../package")
    UserShell.run!("mix format", project)
    project
  end

  # What a user does in IEx.
  defp session do
    calls =
      for part <- String.split(block("iex"), ~r/^iex> /m, trim: true) do
        [call, result] = String.split(part, "\n", parts: 2)
        "#{String.trim(result)} = Code.eval_string(#{inspect(call)}) |> elem(0)\n"
      end

    """
    {:ok, _} = Application.ensure_all_started(:iex)
    5 = MyApp.Billing.add(2, 3)
    false = Node.alive?()
    :noop = IEx.Helpers.recompile()

    File.write!("native/billing/src/main.rs", "fn main() {")
    # Before Elixir 1.15, a failed compilation exits.
    :error = try do: IEx.Helpers.recompile(), catch: (:exit, {:shutdown, 1} -> :error)
    5 = MyApp.Billing.add(2, 3)

    File.cp!("guide.rs", "native/billing/src/main.rs")
    {time, :ok} = :timer.tc(&IEx.Helpers.recompile/0)
    IO.puts("the edit took \#{div(time, 1000)} ms")
    #{calls}
    {:docs_v1, _, _, _, _, _, docs} = Code.fetch_docs(MyApp.Billing)
    {_, _, _, %{"en" => "Parses an amount in cents."}, _} = List.keyfind(docs, {:function, :parse, 2}, 0)

    os_pid = fn -> Tiebeam.RustService.os_pid(MyApp.Billing) end
    killed = os_pid.()
    System.cmd("kill", ["-KILL", "\#{killed}"])
    os_pid |> Stream.repeatedly() |> Enum.find(&(&1 != killed))
    5 = MyApp.Billing.add(2, 3, timeout: 60_000)
    IO.puts("the session has passed")
    """
  end

  defp block(language) do
    [_, block] = Regex.run(~r/^```#{language}\n(.*?)^```$/ms, File.read!(@guide))
    block
  end
end
