# Callers claim names in the local table before the server sees them. Covers concurrent callers
# and callers that die.
defmodule Tiebeam.Registry.ClaimTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{Registry, Table}

  @moduletag :extended

  @cluster Tiebeam.Registry.ClaimTest.Cluster

  setup context do
    start_supervised!({Tiebeam, Keyword.merge([name: @cluster], context[:options] || [])})
    :ok
  end

  defp idle, do: spawn_link(fn -> Process.sleep(:infinity) end)

  defp in_flight do
    {_process, counter, _open} = Registry.Writes.Claim.gate(@cluster)
    :atomics.get(counter, 1)
  end

  defp claimed,
    do:
      :ets.select_count(@cluster, [{{{:_, :_}, :_, :_, :"$1"}, [], [{:not, {:is_atom, :"$1"}}]}])

  defp claims, do: :sys.get_state(Table.process(@cluster)).names.claims

  # Stops like a caller between its insert and its message. Returns the message.
  defp claim_halfway(name, pid, caller) do
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    %{counter: counter} = claims()
    :atomics.add(counter, 1, 1)
    true = :ets.insert_new(@cluster, {{:default, name}, pid, nil, caller})
    {:ok, bytes} = Registry.Name.encode(name)
    [pid_bytes, meta] = Enum.map([pid, nil], &Tiebeam.Codec.encode/1)
    command = {:claim, :default, bytes, pid_bytes, meta, :notify}
    {:claim, counter, {{:default, name}, pid, nil, node()}, command}
  end

  test "concurrent registrations have exactly one winner" do
    for round <- 1..100 do
      parent = self()

      callers =
        for _ <- 1..8 do
          spawn_link(fn ->
            receive do: (:go -> :ok)
            send(parent, {self(), Registry.register(@cluster, {:race, round}, self())})
            Process.sleep(:infinity)
          end)
        end

      for caller <- callers, do: send(caller, :go)
      replies = for caller <- callers, do: assert_receive({^caller, _reply}, 30_000)
      assert [{winner, :ok}] = for({_caller, :ok} = reply <- replies, do: reply)

      for {caller, reply} <- replies,
          caller != winner,
          do: assert(reply == {:error, {:taken, winner}})

      assert Registry.whereis(@cluster, {:race, round}) == winner
    end
  end

  test "a row keeps no binary of which its name or metadata is a slice" do
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    slice = &binary_part(:binary.copy("x", 1_000_000), 1, &1)
    resource = :atomics.new(1, [])

    for size <- [1, 58, 64, 65, 1_000], scope <- [:default, :"scope_#{size}"] do
      for {name, meta} <- [
            {slice.(size), nil},
            {size, slice.(size)},
            {-size, {resource, slice.(size)}}
          ] do
        :ok = Registry.register(@cluster, name, self(), meta, scope: scope)
        :ok = Tiebeam.Group.join(@cluster, name, self(), meta, scope: scope)
        Registry.Writes.Claim.sync(@cluster)
        assert Registry.lookup(@cluster, name, scope: scope) == {self(), meta}
        assert Tiebeam.Group.lookup(@cluster, name, scope: scope) == [{self(), meta}]
      end
    end

    names = Registry.Scopes.select_all(@cluster, [{{{:_, :_}, :_, :_, :_}, [], [:"$_"]}])
    rows = names ++ :ets.tab2list(Table.groups_of(@cluster))
    assert rows |> binaries() |> Enum.map(&:binary.referenced_byte_size/1) |> Enum.max() < 2_000
  end

  defp binaries(term) when is_tuple(term), do: binaries(Tuple.to_list(term))
  defp binaries(term) when is_list(term), do: Enum.flat_map(term, &binaries/1)
  defp binaries(term), do: if(is_binary(term), do: [term], else: [])

  test "a caller reads its own registration" do
    pid = idle()

    for n <- 1..200 do
      assert :ok = Registry.register(@cluster, n, pid)
      assert {^pid, nil} = Registry.lookup(@cluster, n)
      assert Registry.count(@cluster) == 1
      assert n in Registry.local_names(@cluster)
      assert :ok = Registry.update_meta(@cluster, n, :new)
      assert {^pid, :new} = Registry.lookup(@cluster, n)
      assert :ok = Registry.unregister(@cluster, n)
      assert Registry.whereis(@cluster, n) == nil
      assert Registry.count(@cluster) == 0
    end
  end

  test "killed callers leave no orphaned rows" do
    holder = idle()

    callers =
      for round <- 1..300 do
        caller =
          spawn(fn -> for n <- 1..10_000, do: Registry.register(@cluster, {round, n}, holder) end)

        for _ <- 1..:rand.uniform(2_000), do: :erlang.bump_reductions(1)
        Process.exit(caller, :kill)
        caller
      end

    # A killed process may continue for a moment.
    eventually(fn -> not Enum.any?(callers, &Process.alive?/1) end)

    # Flush any requests from dead callers, which the server handles in order.
    :sys.get_state(Table.process(@cluster))
    eventually(fn -> in_flight() == 0 and claimed() == 0 end)
    names = Registry.names(@cluster)
    assert Registry.count(@cluster) == length(names)
    # Unregistering each name proves that the core knows it.
    for name <- names, do: assert(Registry.unregister(@cluster, name) == :ok)
    assert Registry.names(@cluster) == []
  end

  test "an orphaned claim is swept or replaced on demand" do
    {_process, counter, _open} = Registry.Writes.Claim.gate(@cluster)
    {dead, monitor} = spawn_monitor(fn -> :ok end)
    assert_receive {:DOWN, ^monitor, :process, ^dead, _reason}, 5_000

    for name <- [:wanted, :forgotten] do
      :atomics.add(counter, 1, 1)
      assert :ets.insert_new(@cluster, {{:default, name}, self(), nil, dead})
    end

    other = idle()
    assert :ok = Registry.register(@cluster, :wanted, other)
    assert Registry.whereis(@cluster, :wanted) == other
    eventually(fn -> Registry.names(@cluster) == [:wanted] end)
    eventually(fn -> in_flight() == 0 end)
  end

  test "a sweep does not write off a claim that is about to arrive" do
    server = Table.process(@cluster)
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    :sys.suspend(server)
    %{names: %{claims: idle}, core: %{cluster: core}} = :sys.get_state(server)
    :ok = Registry.register(@cluster, :late, self())

    for claims <- [idle, %{idle | taken: 1, stuck: 1}] do
      Registry.Writes.Claim.refresh(claims, core)
      assert in_flight() == 1
    end

    # The second sweep takes it for an orphan, and its arrival corrects the counter.
    idle |> Registry.Writes.Claim.refresh(core) |> Registry.Writes.Claim.refresh(core)
    assert in_flight() == 0
    :sys.resume(server)
    eventually(fn -> Registry.count(@cluster) == 1 end)
    :sys.get_state(server)
    assert in_flight() == 0
  end

  @tag :capture_log
  test "pending claims survive a server crash" do
    pid = idle()
    server = Process.whereis(Table.process(@cluster))
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    :erlang.suspend_process(server)
    names = for n <- 1..100, do: {:kept, n}
    for name <- names, do: assert(:ok = Registry.register(@cluster, name, pid))
    assert in_flight() == 100
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(Table.process(@cluster)) not in [nil, server] end)

    eventually(fn ->
      claimed() == 0 and Enum.sort(Registry.names(@cluster)) == Enum.sort(names)
    end)

    assert Registry.count(@cluster) == 100
    for name <- names, do: assert(Registry.unregister(@cluster, name) == :ok)
    eventually(fn -> in_flight() == 0 end)
  end

  @tag :capture_log
  test "a pending claim is local, and keeps its conflict policy over a server crash" do
    {pid, policies} = {idle(), [:exit, :notify, :standby]}
    server = Process.whereis(Table.process(@cluster))
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    :erlang.suspend_process(server)
    for name <- policies, do: :ok = Registry.register(@cluster, name, pid, nil, on_conflict: name)
    assert claimed() == 3
    assert Enum.sort(Registry.local_names(@cluster)) == policies
    Process.exit(server, :kill)
    eventually(fn -> claimed() == 0 end)

    for name <- policies do
      policy = Registry.Conflicts.Policies.get(Table.members_of(@cluster), pid, {:default, name})
      assert policy == {name, nil}
    end
  end

  @tag options: [entries_per_scope: 600]
  test "a nearly full table enforces its exact limit" do
    pid = idle()

    replies =
      1..16
      |> Enum.map(fn caller ->
        Task.async(fn -> for n <- 1..100, do: Registry.register(@cluster, {caller, n}, pid) end)
      end)
      |> Task.await_many(60_000)
      |> Enum.concat()
      |> Enum.frequencies()

    assert replies == %{:ok => 600, {:error, {:scope_full, 600}} => 1000}
    assert Registry.count(@cluster) == 600
    assert length(Registry.names(@cluster)) == 600
  end

  @tag options: [entries_per_scope: 600]
  test "an acknowledged claim keeps its place in a nearly full table" do
    pid = idle()
    message = claim_halfway("first", pid, self())

    callers =
      for caller <- 1..16 do
        Task.async(fn -> for n <- 1..100, do: Tiebeam.Group.join(@cluster, {caller, n}, pid) end)
      end

    # The others must not take the last place.
    eventually(fn -> Registry.Writes.Claim.reserved?(claims()) end)
    send(Table.process(@cluster), message)
    replies = callers |> Task.await_many(60_000) |> Enum.concat() |> Enum.frequencies()
    assert replies == %{:ok => 599, {:error, {:scope_full, 600}} => 1001}
    assert Registry.unregister(@cluster, "first") == :ok
  end

  test "orphans are swept while other claims keep arriving" do
    {pid, {dead, monitor}} = {idle(), spawn_monitor(fn -> :ok end)}
    assert_receive {:DOWN, ^monitor, :process, ^dead, _reason}, 5_000

    for name <- 1..2 do
      claim_halfway(name, pid, dead)

      eventually(fn ->
        :ok = Registry.register(@cluster, make_ref(), pid)
        Registry.whereis(@cluster, name) == nil
      end)
    end
  end

  test "a caller that stalls halfway, and is killed later, leaves no row" do
    caller = spawn(Process, :sleep, [:infinity])
    claim_halfway("stalled", idle(), caller)
    eventually(fn -> claims().held == 1 end)
    Registry.Writes.Claim.refresh(claims(), :sys.get_state(Table.process(@cluster)).core.cluster)
    assert in_flight() == 1
    Process.exit(caller, :kill)
    eventually(fn -> claimed() == 0 and in_flight() == 0 end)
  end

  test "claims are rejected after a leave" do
    assert :ok = Registry.register(@cluster, :before, self())
    :ok = Tiebeam.leave(@cluster)
    assert {:error, :left} = Registry.register(@cluster, :after, self())
    assert Registry.whereis(@cluster, :after) == nil
  end
end
