defmodule Support.Beam do
  @moduledoc """
  Starts BEAM nodes: the fixture as an OS process, and peers controlled without distribution.
  """
  alias Support.{Net, OsProcess, Releases}

  @doc "Compiles the modules of `test/fixture` that nodes run, once, before the tests."
  def build_fixture do
    File.mkdir_p!(ebin())

    for module <- [:fixture, :relayed_epmd] do
      source = to_charlist("test/fixture/#{module}.erl")
      {:ok, ^module} = :compile.file(source, outdir: to_charlist(ebin()))
    end

    :ok
  end

  defp ebin, do: Path.join(System.tmp_dir!(), "tiebeam_fixture_#{System.pid()}")

  def remove_fixture, do: File.rm_rf(ebin())

  @doc """
  Starts the fixture on a BEAM node that can be killed and frozen. Accepts `:release` and the
  options of `Support.Target.start/2`.
  """
  def start_fixture(node, opts) do
    args =
      [
        "-noinput",
        name_option(node),
        to_string(node),
        "-setcookie",
        opts[:cookie] || Net.cookie(),
        "-pa",
        ebin()
      ] ++
        ["-kernel", "net_ticktime", "#{opts[:net_ticktime] || 60}"] ++
        if(opts[:hidden], do: ["-hidden"], else: []) ++
        (opts[:args] || []) ++
        if(opts[:cluster], do: member(), else: []) ++ ["-s", "fixture", "main"]

    ExUnit.Callbacks.start_supervised!(
      {OsProcess, {Releases.erl(opts[:release]), args, label: "erl #{node}", env: opts[:env]}}
    )
  end

  # The node becomes a member before the fixture is ready. The cluster runs under one of OTP's own
  # supervisors.
  defp member do
    paths =
      for app <- [:elixir, :logger, :tiebeam],
          do: ["-pa", Path.join(Application.app_dir(app), "ebin")]

    start =
      "{ok, _} = application:ensure_all_started(tiebeam), " <>
        "{ok, _} = supervisor:start_child(kernel_safe_sup, 'Elixir.Tiebeam':child_spec([{name, 'Elixir.Test.Cluster'}]))."

    Enum.concat(paths) ++ ["-eval", start]
  end

  # A host with a dot, or an IPv6 address, makes a long name.
  defp name_option(node) do
    [_, host] = node |> Atom.to_string() |> String.split("@")
    if String.contains?(host, [".", ":"]), do: "-name", else: "-sname"
  end

  def ready_line, do: ~r/^ready (\S+)$/

  @doc """
  Starts a peer controlled over stdio, so that it still responds after losing every connection.

  An unnamed peer is not distributed until a test calls `Node.start/2` on it. Options: `:cookie`,
  `:hidden`, `:net_ticktime`, `:logger_level`, `:args` (strings), `:env` (a map of strings),
  `:wrapper` (a wrapper command with arguments).
  """
  def start_peer(node, opts \\ [])

  def start_peer(nil, opts),
    do: %{peer: start_supervised_peer(make_ref(), %{}, opts), node: nil, kind: :peer}

  def start_peer(node, opts) do
    [alive, host] = node |> Atom.to_string() |> String.split("@")

    names = %{
      name: to_charlist(alive),
      host: to_charlist(host),
      longnames: name_option(node) == "-name"
    }

    %{peer: start_supervised_peer(node, names, opts), node: node, kind: :peer}
  end

  @doc "Starts a peer with a dynamic node name. Accepts the options of `start_peer/2`."
  def start_unnamed(opts \\ []),
    do:
      start_peer(
        nil,
        Keyword.update(opts, :args, ["-sname", "undefined"], &(["-sname", "undefined"] ++ &1))
      )

  defp start_supervised_peer(id, names, opts) do
    args =
      [
        "-setcookie",
        opts[:cookie] || Net.cookie(),
        "-kernel",
        "net_ticktime",
        "#{opts[:net_ticktime] || 60}"
      ] ++
        ["-tiebeam", "data_dir", "memory", "test_node", "true"] ++
        ["-logger", "level", opts[:logger_level] || "emergency"] ++
        ["-kernel", "logger_level", opts[:logger_level] || "emergency", "-pa", ebin()] ++
        Enum.flat_map(:code.get_path(), &elixir_path(to_string(&1))) ++
        if(opts[:hidden], do: ["-hidden"], else: []) ++ (opts[:args] || [])

    options = %{
      connection: :standard_io,
      wait_boot: 60_000,
      env: for({name, value} <- opts[:env] || %{}, do: {to_charlist(name), to_charlist(value)}),
      args: Enum.map(args, &to_charlist/1)
    }

    exec =
      case opts[:wrapper] do
        nil ->
          %{}

        [command | arguments] ->
          %{exec: {executable(command), Enum.map(arguments ++ ["erl"], &to_charlist/1)}}
      end

    ExUnit.Callbacks.start_supervised!(%{
      id: id,
      start: {__MODULE__, :start_peer_link, [options |> Map.merge(names) |> Map.merge(exec)]},
      restart: :temporary,
      shutdown: 10_000
    })
  end

  defp executable(command), do: command |> System.find_executable() |> to_charlist()

  @doc false
  def start_peer_link(options) do
    with {:ok, peer, _node} <- :peer.start_link(options), do: {:ok, peer}
  end

  # Peers need the code of Elixir and of this directory.
  defp elixir_path(path) do
    if Path.basename(Path.dirname(path)) in ["elixir", "tiebeam"], do: ["-pa", path], else: []
  end

  @doc "Calls a function on a peer, without distribution."
  def on(%{peer: peer}, module, function, args, timeout \\ 120_000) do
    :peer.call(peer, module, function, args, timeout)
  end

  @doc """
  Starts a child on a peer under one of OTP's own supervisors, because it must survive the call
  that starts it.
  """
  def start_child(peer, spec),
    do: on(peer, :supervisor, :start_child, [:kernel_safe_sup, Supervisor.child_spec(spec, [])])

  @doc "Gracefully stops a child from `start_child/2`."
  def stop_child(peer, id) do
    :ok = on(peer, :supervisor, :terminate_child, [:kernel_safe_sup, id], 60_000)
    :ok = on(peer, :supervisor, :delete_child, [:kernel_safe_sup, id])
  end

  def os_pid(peer), do: peer |> on(:os, :getpid, []) |> to_string()

  @doc "Sends a signal to a peer's OS process."
  def signal(os_pid, name) when is_binary(os_pid), do: OsProcess.send_signal(os_pid, name)
end
