defmodule Support.Conservation.Nodes do
  @moduledoc """
  Starts and stops the observer and the hosts of `Support.Conservation.Host`, in either language.
  """

  import ExUnit.Assertions

  alias Support.Conservation.{Host, Observer}
  alias Support.{FailureLog, OsProcess, Scratch}
  alias Tiebeam.{Ring, Test}

  # Together with the profile `:wan`, long enough that a loaded machine causes no failover.
  @session_seconds 10

  @patience 120_000

  def start_observer(seed) do
    observer = Test.start_node(prefix: "observer")
    Test.start_child(observer, cluster(observer, []))
    Test.start_child(observer, {Observer, seed})
    observer
  end

  @doc """
  Starts a host, and returns once it owns partitions of the ring, so that states have moved. The
  only option is `:shutdown_grace_period`.
  """
  def join(observer, kind, options \\ []) do
    host = start_host(observer, kind, options)
    FailureLog.note("joined #{host.node}")
    partitions = fn -> on(observer, Ring, :partitions, [{Conservation, "ring"}, host.node]) end
    Test.eventually(fn -> partitions.() != [] end, within: @patience)
    host
  end

  @doc "Stops a host's OS process as a platform does, and returns its log."
  def stop(%{kind: :beam, peer: peer} = host) do
    monitor = Process.monitor(peer.process)
    on(peer, System, :stop, [])
    assert_receive {:DOWN, ^monitor, :process, _peer, _reason}, @patience
    File.read!(host.log)
  end

  def stop(%{kind: :rust, process: process}) do
    OsProcess.signal(process, :TERM)
    assert {0, output} = OsProcess.await_exit(process, @patience)
    output
  end

  def on(node, module, function, arguments),
    do: Test.call(node, module, function, arguments, 2 * @patience)

  defp start_host(observer, :beam, options) do
    peer = Test.start_node(prefix: "beam")
    log = Path.join(Scratch.dir(), "log")
    handler = %{config: %{file: to_charlist(log)}}
    on(peer, :logger, :remove_handler, [:default])
    :ok = on(peer, :logger, :set_primary_config, [:level, :warning])
    :ok = on(peer, :logger, :add_handler, [:file, :logger_std_h, handler])
    children = [cluster(observer, options) | Host.children(observer.node)]
    :ok = on(peer, :application, :load, [{:application, :host, mod: {Host, children}}])
    :ok = on(peer, Application, :start, [:host])
    %{node: peer.node, kind: :beam, peer: peer, log: log}
  end

  defp start_host(observer, :rust, options) do
    node = Support.Net.name("rust")
    grace_period = options[:shutdown_grace_period]

    env = %{
      "ERL_EPMD_PORT" => "#{Test.Epmd.port()}",
      "TIEBEAM_EPMD" => "client",
      "TIEBEAM_NAME" => "#{node}",
      "TIEBEAM_COOKIE" => "#{observer.cookie}",
      "TIEBEAM_JOIN" => "#{observer.node}",
      "TIEBEAM_EXPECT" => "1..3",
      "TIEBEAM_DATA_DIR" => ":memory:",
      "TIEBEAM_PROFILE" => "wan",
      "TIEBEAM_SESSION_TTL" => "#{@session_seconds}",
      "TIEBEAM_SHUTDOWN_GRACE_PERIOD" => "#{grace_period && grace_period / 1_000}"
    }

    arguments = Enum.map([observer.node | Host.features(:rust)], &to_string/1)
    child = {OsProcess, {program(), arguments, label: "#{node}", env: env}}
    process = ExUnit.Callbacks.start_supervised!(child)
    assert {:ok, _line} = OsProcess.await_line(process, ~r/^ready$/)
    %{node: node, kind: :rust, process: process}
  end

  defp program do
    target = System.get_env("CARGO_TARGET_DIR", "target")
    path = Path.expand("debug/examples/test_conservation", target)
    assert File.exists?(path), "there is no #{path}; run: cargo build --example test_conservation"
    path
  end

  defp cluster(observer, options) do
    timing = [profile: :wan, session_ttl: @session_seconds * 1_000]
    {Tiebeam, [name: Conservation, join: [observer.node], expect: 1..3] ++ timing ++ options}
  end
end
