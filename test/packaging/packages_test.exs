# Builds the crates and the files of the Hex package, and uses only those, outside the checkout.
defmodule PackagesTest do
  use Support.NodeCase

  alias Support.{Net, OsProcess, Scratch, UserShell}

  @moduletag timeout: 1_800_000

  setup do
    dir = Scratch.dir()
    package = Path.join(dir, "tiebeam")
    UserShell.build_package(package, "http://127.0.0.1", [])
    %{folder: dir, package: package}
  end

  @tag :full
  test "an application calls a generated service and a Rust node", context do
    epmd = {"ERL_EPMD_PORT", "#{Net.free_port()}"}
    # The NIF is built from the package's sources, and its speed does not matter here.
    env = [
      epmd,
      {"CARGO_TARGET_DIR", UserShell.projects_target_dir()},
      {"CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"}
    ]

    executable = build_rust_node(env)

    project = UserShell.new_project(context.folder, context.package)
    UserShell.run!("mix tiebeam.gen.service billing", project, env: env)
    File.cp!("Cargo.lock", Path.join(project, "native/billing/Cargo.lock"))
    UserShell.run!("mix compile --warnings-as-errors", project, env: env)

    rust = start_supervised!({OsProcess, {executable, [], env: Map.new([epmd]), label: "names"}})
    assert {:ok, _} = OsProcess.await_line(rust, ~r/is up/)

    call = ~S[IO.puts("sum: #{MyApp.Billing.add(2, 3)}")]
    File.write!(Path.join(project, "run.exs"), [call, "\n", File.read!("examples/names/run.exs")])
    command = "elixir --name app@127.0.0.1 --cookie example -S mix run run.exs"
    output = UserShell.run!(command, project, env: env)

    assert output =~ "sum: 5"
    assert output =~ "pricing: on names@127.0.0.1"
    assert output =~ "3 times apple: 60"
  end

  @tag :full
  test "the NIF loads after a rebar_mix build", %{folder: dir, package: package} do
    nif = {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")}
    UserShell.run!("mix compile", package, env: [nif, {"MIX_ENV", "prod"}])
    File.cp_r!(Path.join(package, "_build/prod/lib/tiebeam/ebin"), Path.join(package, "ebin"))
    File.rm_rf!(Path.join(package, "_build"))

    File.write!(Path.join(dir, "run.exs"), "IO.inspect(Tiebeam.start_link(name: Cluster))")
    assert UserShell.run!("elixir -pa tiebeam/ebin run.exs", dir) =~ "{:ok, #PID"
  end

  test "the Hex package contains the rustdoc pages", %{package: package} do
    source = Path.join(package, "native/tiebeam_node/src")
    pages = Regex.scan(~r{guide/\w+\.md}, File.read!(Path.join(source, "guide.rs")))
    assert pages != []
    for [page] <- pages, do: assert(File.regular?(Path.join(source, page)), page)
  end

  # Builds examples/names with a dependency by version, and returns the executable.
  defp build_rust_node(env) do
    workspace = Scratch.dir()

    assert {_output, 0} =
             System.cmd(Path.expand("bin/test.d/crates"), [workspace], stderr_to_stdout: true)

    crate = Path.join(workspace, "crates/pricing")
    File.mkdir_p!(Path.join(crate, "src"))
    File.cp!("examples/names/main.rs", Path.join(crate, "src/main.rs"))

    File.write!(Path.join(crate, "Cargo.toml"), """
    [package]
    name = "pricing"
    edition = "2024"

    [dependencies]
    serde = { version = "1", features = ["derive"] }
    tiebeam_node = "=#{Mix.Project.config()[:version]}"
    tokio = { version = "1", features = ["macros", "rt-multi-thread", "signal"] }
    tracing-subscriber = "0.3"
    """)

    UserShell.run!("cargo build", crate, env: env)
    Path.join(UserShell.projects_target_dir(), "debug/pricing")
  end
end
