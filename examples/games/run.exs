# Plays three games on nodes a and b, while both are redeployed and then paused.

Code.require_file("games.exs", __DIR__)
Logger.configure(level: :error)

defmodule Servers do
  @moduledoc "Starts, stops and pauses the VMs that run the games."

  @ring {Games.Cluster, "games"}

  def start(name, data_dir) do
    args = [~c"-setcookie", ~c"#{Node.get_cookie()}"]
    options = %{name: name, host: ~c"127.0.0.1", args: args, wait_boot: 60_000}
    {:ok, peer, node} = :peer.start_link(options)
    :erpc.call(node, :code, :add_paths, [:code.get_path()])
    {:ok, _} = :erpc.call(node, Application, :ensure_all_started, [:tiebeam])
    :erpc.call(node, Logger, :configure, [[level: :error]])
    :erpc.call(node, Code, :require_file, ["games.exs", __DIR__])

    # In a real project, `Application.start/2` starts this tree.
    children = Games.children(:server, Path.join(data_dir, "#{name}"))
    start = {Supervisor, :start_link, [children, [strategy: :rest_for_one]]}
    tree = %{id: Games, start: start, type: :supervisor}
    {:ok, _} = Supervisor.start_child({:kernel_safe_sup, node}, tree)
    {peer, node}
  end

  # Shuts the tree down before the VM exits, as SIGTERM does in a release.
  def stop({peer, node}) do
    :ok = Supervisor.terminate_child({:kernel_safe_sup, node}, Games)
    :peer.stop(peer)
  end

  def pause(nodes, seconds) do
    os_pids = Enum.map_join(nodes, " ", &:erpc.call(&1, System, :pid, []))
    {_, 0} = System.shell("kill -STOP #{os_pids}; sleep #{seconds}; kill -CONT #{os_pids}")
  end

  def await_balanced do
    await(fn ->
      length(Tiebeam.Ring.members(@ring)) == 2 and not Tiebeam.Ring.rebalancing?(@ring)
    end)
  end

  def await(fun), do: fun.() || (Process.sleep(20) && await(fun))
end

names = ~w(chess go poker)

# Scores a point in each game, and prints where the registry finds it.
play = fn event ->
  for name <- names, do: {:ok, _score} = Games.add(name, 1)

  # A registration takes a moment to reach this node.
  Servers.await(fn ->
    Games.list() == Enum.sort(Tiebeam.DynamicSupervisor.children({Games.Cluster, "games"}))
  end)

  games =
    for {name, pid} <- Games.list(), do: "#{name} #{GenServer.call(pid, :score)} on #{node(pid)}"

  IO.puts(String.pad_trailing("#{event}:", 13) <> Enum.join(games, ", "))
end

data_dir = Path.join(System.tmp_dir!(), "games_#{System.os_time()}")
children = Games.children(:client, Path.join(data_dir, "app"))
{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)
servers = for name <- [:a, :b], do: {name, Servers.start(name, data_dir)}
Servers.await_balanced()

for name <- names, do: {:ok, _pid} = Games.start(name)
play.("started")

# A rolling deploy replaces each VM in turn.
for {name, server} <- servers do
  Servers.stop(server)
  play.("#{name} stopped")
  Servers.start(name, data_dir)
  Servers.await_balanced()
  play.("#{name} restarted")
end

# Their leases run out, as in a live migration. No other node has taken the games, so they resume.
IO.puts("pausing a and b for 4 s")
Servers.pause([:"a@127.0.0.1", :"b@127.0.0.1"], 4)
play.("resumed")

File.rm_rf(data_dir)
System.halt()
