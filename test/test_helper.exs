# The tests talk to real nodes, so they run in a visible node with its own epmd, and without the
# full mesh that `global` would form between unrelated tests. These settings apply only at VM
# startup, so `mix test` re-runs itself with them and forwards the exit status.

for program <- ["erl", "epmd"], System.find_executable(program) == nil do
  IO.puts(
    :stderr,
    "The tests start real nodes: `#{program}` is not in PATH. Install Erlang/OTP (Debian: erlang-base)."
  )

  System.halt(1)
end

if System.get_env("TIEBEAM_TEST_VM") == nil do
  env = [
    {"TIEBEAM_TEST_VM", "1"},
    # Dozens of VMs share the cores, so disable scheduler busy-waiting.
    {"ERL_FLAGS", "+sbwt none +sbwtdcpu none +sbwtdio none #{System.get_env("ERL_FLAGS")}"},
    {"ERL_EPMD_PORT",
     System.get_env("ERL_EPMD_PORT") || Integer.to_string(Support.Net.free_port())},
    # Without `-nocookie`, OTP would create ~/.erlang.cookie, and concurrent VMs would collide.
    {"ELIXIR_ERL_OPTIONS",
     "#{System.get_env("ELIXIR_ERL_OPTIONS")} -nocookie -kernel connect_all false " <>
       "-kernel prevent_overlapping_partitions false"}
  ]

  color = if IO.ANSI.enabled?(), do: ["--color"], else: []
  # These are the arguments of the task itself, even if an alias runs it.
  arguments = System.argv() |> Enum.drop_while(&(&1 != "test")) |> Enum.drop(1)

  {_, status} =
    System.cmd("mix", ["test" | color ++ arguments], env: env, into: IO.stream(:stdio, :line))

  System.halt(status)
end

Application.put_all_env([tiebeam: [data_dir: :memory, test_node: true]], persistent: true)

Support.FailureLog.open()
Support.ServiceLog.install()

# ExUnit prints the captured log of a failed test. Events between tests would go to the console,
# which is a Logger backend before Elixir 1.15.
if Version.match?(System.version(), ">= 1.15.0"),
  do: :logger.remove_handler(:default),
  else: apply(Logger, :remove_backend, [:console])

formatters =
  Application.get_env(:ex_unit, :formatters, [ExUnit.CLIFormatter]) ++
    [Support.FailureLog, Support.Report]

# Only the full tier runs the tag `:full`, and the half of the conformance tests that runs OTP
# against OTP. The other tags need something that the `bin/test` command or part of the same
# name provides. `bin/test` itself excludes `:extended`.
slow = if System.get_env("TIEBEAM_FULL"), do: [], else: [full: true, kind: :beam]

# The timeouts allow for load. A passing test does not wait for them.
ExUnit.start(
  formatters: formatters,
  capture_log: true,
  timeout: 600_000,
  assert_receive_timeout: 30_000,
  exclude: [:partitions, :kubernetes, :upgrade, :releases | slow]
)

epmd = Support.Net.start_epmd(Support.Net.epmd_port())
{:ok, _} = Node.start(:"m#{System.pid()}@127.0.0.1", :longnames)
Node.set_cookie(:"#{Support.Net.cookie()}")

Support.Beam.build_fixture()

ExUnit.after_suite(fn _ ->
  Support.Beam.remove_fixture()
  GenServer.stop(epmd)
  Support.FailureLog.summarize()
end)
