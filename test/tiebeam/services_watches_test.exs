# Service watches of many shapes and sizes. The server's work is counted in reductions.
defmodule Tiebeam.ServicesWatchesTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.Services

  @moduletag :extended

  @cluster __MODULE__.Cluster

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    :ok
  end

  # Starts a process that runs `fun`, and then leaves its messages unread.
  defp start(fun) do
    test = self()
    pid = spawn(fn -> fun.() && send(test, {:ready, self()}) && Process.sleep(:infinity) end)
    on_exit(fn -> Process.exit(pid, :kill) end)
    assert_receive {:ready, ^pid}, 60_000
    pid
  end

  defp watch(filter) do
    {:ok, watch, _services} = Services.watch(@cluster, filter)
    watch
  end

  defp watcher(filters), do: start(fn -> Enum.map(filters, &watch/1) end)

  defp register(name, pid),
    do: :ok = Services.register(@cluster, name, pid: pid, tags: [:all, name], meta: %{id: name})

  defp provider(names), do: start(fn -> Enum.each(names, &register(&1, self())) end)

  defp changes(pid) do
    {:messages, messages} = Process.info(pid, :messages)
    for {:tiebeam, _, {:service, _, change, service}} <- messages, do: {change, service.name}
  end

  defp server_state, do: :sys.get_state(:tiebeam).names.notifier.services

  defp work(fun) do
    reductions = fn ->
      eventually(fn -> not server_state().deferred? end)
      elem(Process.info(Process.whereis(:tiebeam), :reductions), 1)
    end

    before = reductions.()
    fun.()
    reductions.() - before
  end

  defp cached do
    table = server_state().table

    Enum.sort(
      for [service] <- :ets.match(table, {{:service, :_, :_, :_}, :"$1", :_}), do: service.name
    )
  end

  # Suspends the server right after the turn in which a provider exits, and any further messages.
  defp exit_in_one_turn(pid, messages \\ []) do
    watcher = :sys.get_state(:tiebeam).names.holders.watcher
    server = Process.whereis(:tiebeam)
    :erlang.suspend_process(server)
    send(server, {:exited, watcher, [pid]})
    Enum.each(messages, &send(server, &1))
    send(server, {:system, {self(), :suspended}, :suspend})
    :erlang.resume_process(server)
    assert_receive {:suspended, :ok}, 60_000
  end

  for {layout, per_process} <- ["many processes": 1, "one process": 2_000] do
    test "a change does not visit the watches of other names, in #{layout}" do
      watcher([[]])
      alone = work(fn -> provider(1..200) end)
      filters = for name <- 201..2_200, do: [name: name]
      pids = filters |> Enum.chunk_every(unquote(per_process)) |> Enum.map(&watcher/1)

      assert work(fn -> provider(201..400) end) < 3 * alone
      assert Enum.flat_map(pids, &changes/1) == for(name <- 201..400, do: {:up, name})
    end

    test "narrow filters without a name get just their changes, in #{layout}" do
      filters = for id <- 1..1_000, filter <- [[tag: [:all, id]], [meta: %{id: id}]], do: filter
      pids = filters |> Enum.chunk_every(unquote(per_process)) |> Enum.map(&watcher/1)
      Process.exit(provider(1..200), :kill)
      expected = for change <- [:down, :up], name <- 1..200, _ <- 1..2, do: {change, name}
      eventually(fn -> Enum.sort(Enum.flat_map(pids, &changes/1)) == expected end)
    end
  end

  test "a turn gets one slice, however long it takes" do
    pid = provider(1..5_000)
    all = watcher([[]])
    for name <- 1..2_000, do: watcher([[tag: name]])
    exit_in_one_turn(pid)
    assert length(changes(all)) < 100
    :sys.resume(:tiebeam)
    eventually(fn -> length(changes(all)) == 5_000 end)
  end

  test "a process gets deferred changes in order across its watches, and before a reply" do
    pid = provider(1..300)
    [other | _] = for _ <- 1..500, do: watcher([[]])
    for name <- 1..300, do: watch(if rem(name, 2) == 0, do: [name: name], else: [tag: name])
    exit_in_one_turn(pid)
    assert length(changes(self())) < 300
    :sys.resume(:tiebeam)
    :ok = Services.unwatch(@cluster, make_ref())
    received = changes(self())
    eventually(fn -> changes(other) == received and length(received) == 300 end)
  end

  test "one process gets each change for each of thousands of watches, in order" do
    pid = provider(1..5)
    many = watcher(List.duplicate([tag: :all], 4_096))
    Process.exit(pid, :kill)
    eventually(fn -> length(changes(many)) == 5 * 4_096 end)
    assert many |> changes() |> Enum.chunk_by(& &1) |> length() == 5
  end

  test "a short watch by name does not read other services" do
    provider([0])
    short = fn -> for _ <- 1..100, do: :ok = Services.unwatch(@cluster, watch(name: 0)) end
    alone = work(short)
    provider(1..3_000)
    assert work(short) < 2 * alone
    assert :ets.tab2list(server_state().table) == []
  end

  for filter <- [[tag: :all], [name: 0]] do
    test "short watches of #{inspect(filter)} beside a long one read their services once" do
      for _ <- 1..300, do: provider([0])
      watch(name: :other)
      short = fn -> :ok = Services.unwatch(@cluster, watch(unquote(filter))) end
      first = work(short)
      assert work(fn -> for _ <- 1..5, do: short.() end) < first
    end

    test "a watch of #{inspect(filter)} lists the changes since an earlier one ended" do
      [gone, changed] = [provider([0]), provider([0])]
      watch(name: :other)
      :ok = Services.unwatch(@cluster, watch(unquote(filter)))
      :ok = Services.unregister(@cluster, 0, pid: gone)
      :ok = Services.register(@cluster, 0, pid: changed, tags: [:all, :new])
      provider([0])

      assert {:ok, _watch, [_, _] = services} = Services.watch(@cluster, unquote(filter))
      assert Enum.sort(services) == Enum.sort(Services.list(@cluster, unquote(filter)))
      assert changes(self()) == []
    end
  end

  test "short watches of ever new names beside a long one list their services in bounded state" do
    provider(0..5_000)
    long = watch(name: 0)

    for name <- 5_000..1//-1 do
      assert {:ok, short, [%{name: ^name}]} = Services.watch(@cluster, name: name)
      :ok = Services.unwatch(@cluster, short)
    end

    assert [%{} = topics] = Map.values(server_state().topics.idle)
    assert map_size(topics) == 1
    :ok = Services.unwatch(@cluster, long)
    eventually(fn -> cached() == [] and server_state().topics.idle == %{} end)
    assert changes(self()) == []
  end

  test "services are cached from their first watch until the scope's last one ends" do
    pid = provider([1, 1.0, :_, %{a: 1}])
    assert {:ok, one, [%{name: 1}]} = Services.watch(@cluster, name: 1)
    assert cached() === [1]
    assert {:ok, all, [_, _, _, _]} = Services.watch(@cluster)
    assert {:ok, wildcard, [%{name: :_}]} = Services.watch(@cluster, name: :_)
    :ok = Services.unwatch(@cluster, one)
    assert length(cached()) == 4
    :ok = Services.unwatch(@cluster, all)
    :ok = Services.unregister(@cluster, :_, pid: pid)
    assert length(cached()) == 3

    :ok = Services.unwatch(@cluster, wildcard)
    assert :ets.tab2list(server_state().table) == [head: 1]
    assert changes(self()) == [down: :_]
  end

  test "a watch of the scope :_ does not disturb those of other scopes" do
    pid = provider([1])
    watch([])
    :ok = Services.unwatch(@cluster, watch(scope: :_))
    Process.exit(pid, :kill)
    eventually(fn -> changes(self()) == [down: 1] end)
  end

  for {others, filters} <- ["no watch": [], "a watch of another scope": [[scope: :other]]] do
    test "a crash after a scope's last watch leaves nothing of it behind, beside #{others}" do
      Enum.each(unquote(filters), &watch/1)
      table = server_state().table
      pid = provider(1..3_000)
      provider(3_001..3_010)
      last = watch([])
      server = Process.whereis(:tiebeam)

      # The burst defers both its changes and the deletion of the cached services.
      exit_in_one_turn(pid, [{:"$gen_call", {self(), :unwatched}, {:unwatch_services, last}}])
      assert cached() != []
      Process.exit(server, :kill)

      eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
      eventually(fn -> not server_state().deferred? end)
      assert cached() == []
      assert :ets.match(table, {{:change, :_}, :_, :_}) == []
    end
  end

  test "watches by name survive a crash of the server" do
    pid = provider([1, 2])
    for name <- [1, 3], do: watch(name: name)
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
    register(3, self())
    Process.exit(pid, :kill)
    eventually(fn -> changes(self()) == [up: 3, down: 1] end)
    assert cached() == [3]
  end
end
