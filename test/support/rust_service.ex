defmodule Support.RustService do
  @moduledoc "Defines and runs modules for the example `test_service` of `tiebeam_node`."

  alias Support.{Beam, Net, OsProcess}

  def executable,
    do: Path.expand("debug/examples/test_service", System.get_env("CARGO_TARGET_DIR", "target"))

  @doc "Defines a module for the service in this VM, and returns its bytecode."
  def define(module, options \\ []) do
    options =
      Keyword.merge([otp_app: :tiebeam, crate: :test_service, executable: executable()], options)

    body = quote(do: use(Tiebeam.RustService, unquote(Macro.escape(options))))
    {:module, ^module, bytecode, _} = Module.create(module, body, Macro.Env.location(__ENV__))
    bytecode
  end

  @doc "Loads a module of `define/2` on a peer."
  def load(peer, module, bytecode),
    do: {:module, ^module} = Beam.on(peer, :code, :load_binary, [module, ~c"nofile", bytecode])

  @doc "Starts the service by itself, as on another machine, and waits until it is ready."
  def start_standalone(join, executable \\ executable(), variables \\ %{}) do
    node = Net.name("service")

    env = %{
      "TIEBEAM_NAME" => "#{node}",
      "TIEBEAM_COOKIE" => Net.cookie(),
      "TIEBEAM_JOIN" => "#{join}"
    }

    process =
      ExUnit.Callbacks.start_supervised!(
        {OsProcess, {executable, [], env: Map.merge(env, variables), label: "#{node}"}}
      )

    {:ok, _} = OsProcess.await_line(process, ~r/^ready /)
    %{node: node, process: process}
  end

  @doc "Returns whether an OS process exists and has not exited."
  def running?(os_pid) do
    {state, _status} = System.cmd("ps", ["-o", "stat=", "-p", "#{os_pid}"])
    state =~ ~r/^\s*[^Z\s]/
  end
end
