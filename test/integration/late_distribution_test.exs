# The node becomes distributed while its cluster is running, as with `Node.start/2` in a running
# application.
defmodule Integration.LateDistributionTest do
  use Support.NodeCase

  import ExUnit.CaptureLog

  alias Support.{Beam, BeamMember, FollowerHandler, Heartbeat, Net, Scratch}
  alias Tiebeam.{Group, KV, Native, Registry, Ring, Singleton}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments], 60_000)

  defp waits?(peer) do
    %{calls: %{pending: table}} = Beam.on(peer, :sys, :get_state, [:tiebeam])
    calls = Beam.on(peer, :ets, :tab2list, [table])
    Enum.any?(calls, &match?({_call, {_from, {:leadership, {:put, _, _, _}, _timeout}}}, &1))
  end

  defp start(name, data_dir) do
    peer = BeamMember.start(nil, voters: [name], data_dir: data_dir)
    {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
    peer
  end

  test "the data directory belongs to the named node" do
    {name, data_dir} = {Net.name("a"), Path.join(Scratch.dir(), "data")}
    a = start(name, data_dir)
    eventually(fn -> match?({:ok, _revision}, on(a, KV, :put, ["key", 1, []])) end)
    BeamMember.kill(a)
    a = start(name, data_dir)
    eventually(fn -> match?({:ok, 1, _revision}, on(a, KV, :get, ["key", []])) end)
  end

  test "named and unnamed nodes use separate stores" do
    {name, data_dir} = {Net.name("a"), Path.join(Scratch.dir(), "data")}
    a = BeamMember.start(nil, expect: 1, data_dir: data_dir)
    eventually(fn -> match?({:ok, _revision}, on(a, KV, :put, ["key", "unnamed", []])) end)
    {:ok, _pid} = Beam.on(a, Node, :start, [name, :longnames])
    eventually(fn -> match?({:ok, _revision}, on(a, KV, :put, ["key", "named", []])) end)
    :ok = Beam.on(a, Node, :stop, [])
    eventually(fn -> match?({:ok, "unnamed", _revision}, on(a, KV, :get, ["key", []])) end)
    {:ok, _pid} = Beam.on(a, Node, :start, [name, :longnames])
    eventually(fn -> match?({:ok, "named", _revision}, on(a, KV, :get, ["key", []])) end)
  end

  test "a named node warns about its unnamed store" do
    data_dir = Path.join(Scratch.dir(), "data")
    File.mkdir_p!(Path.join(data_dir, "nonode@nohost"))
    start = fn -> start_supervised!({Tiebeam, name: @cluster, expect: 1, data_dir: data_dir}) end
    assert capture_log(start) =~ "which only a non-distributed node reads"
    eventually(fn -> match?({:ok, _revision}, KV.put(@cluster, "key", 1)) end)
    stop_supervised!({Tiebeam, @cluster})
    refute capture_log(start) =~ "without a node name"
  end

  test "an unnamed node opens a legacy store in place" do
    data_dir = Path.join(Scratch.dir(), "data")
    {:ok, {store, _loaded}} = Native.store_open(data_dir, "nonode@nohost", "default", 1)
    Native.store_close(store)
    a = BeamMember.start(nil, expect: 1, data_dir: data_dir)
    eventually(fn -> match?({:ok, _revision}, on(a, KV, :put, ["key", 1, []])) end)
    refute File.exists?(Path.join(data_dir, "nonode@nohost"))
  end

  test "pending work proceeds once distribution starts" do
    name = Net.name("a")
    a = BeamMember.start(nil, voters: [name])

    {:ok, holder} =
      Beam.start_child(a, %{id: :holder, start: {Agent, :start_link, [:erlang, :node, []]}})

    for name <- ["name", "gone"], do: :ok = on(a, Registry, :register, [name, holder])
    :ok = on(a, Group, :join, ["left", holder])

    for child <- [
          FollowerHandler.ring(cluster: @cluster, name: "ring", partitions: 4, settle: 10),
          Heartbeat.singleton(@cluster, "strong", Path.join(Scratch.dir(), "beats")),
          {Singleton, cluster: @cluster, name: "eventual", consistency: :eventual, settle: 10}
        ],
        do: {:ok, _pid} = Beam.start_child(a, child)

    # `KV.put/4` fails immediately here. The requests of rings and singletons wait, like this one.
    request = {:leadership, {:put, "key", Tiebeam.Codec.encode(1), :anything}, 50_000, nil}
    put = Task.async(fn -> Beam.on(a, GenServer, :call, [:tiebeam, request, 60_000]) end)
    eventually(fn -> waits?(a) end)

    # These have not reached the cluster's server when the node gets its name.
    server = Beam.on(a, Process, :whereis, [:tiebeam])
    :ok = Beam.on(a, :sys, :suspend, [server])

    changes =
      for {module, function, arguments} <- [
            {Group, :join, ["joined", holder]},
            {Group, :leave, ["left", holder]},
            {Registry, :unregister, ["gone", [pid: holder]]}
          ],
          do: Task.async(fn -> on(a, module, function, arguments) end)

    eventually(fn ->
      Beam.on(a, Process, :info, [server, :message_queue_len]) >= {:message_queue_len, 3}
    end)

    {:ok, _pid} = Beam.on(a, Node, :start, [name, :longnames])
    :ok = Beam.on(a, :sys, :resume, [:tiebeam])

    assert Task.await_many(changes, 60_000) == [:ok, :ok, :ok]
    assert [_joined] = on(a, Group, :members, ["joined"])
    assert on(a, Group, :members, ["left"]) == []
    assert on(a, Registry, :whereis, ["gone"]) == nil
    assert Task.await(put, 60_000) == :unknown
    eventually(fn -> match?({:ok, _revision}, on(a, KV, :put, ["key", 2, []])) end)

    eventually(fn ->
      match?({^name, _token}, Beam.on(a, Singleton, :owner, [{@cluster, "strong"}]))
    end)

    eventually(fn ->
      match?({^name, nil}, Beam.on(a, Singleton, :owner, [{@cluster, "eventual"}]))
    end)

    eventually(fn ->
      match?({^name, _token}, Beam.on(a, Ring, :owner, [{@cluster, "ring"}, 3]))
    end)

    b = BeamMember.start(Net.name("b"), join: [name])
    eventually(fn -> is_pid(on(b, Registry, :whereis, ["name"])) end)
  end
end
