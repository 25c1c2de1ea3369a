# A registry while it registers its entries in a restarted cluster.
defmodule Tiebeam.GlobalRegistry.RestoreTest do
  use Support.NodeCase

  alias Tiebeam.{GlobalRegistry, Group, Registry}
  alias Tiebeam.GlobalRegistry.Owner

  @moduletag :extended
  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @keys 1..600

  for keys <- [:unique, :duplicate], fault <- [:none, :server_crash, :second_restart] do
    test "#{keys} keys change between batches (fault: #{fault})" do
      {keys, fault} = {unquote(keys), unquote(fault)}
      Process.register(self(), Listener)
      start_supervised!({Tiebeam, name: @cluster})

      start_supervised!(
        {GlobalRegistry, keys: keys, name: Names, cluster: @cluster, listeners: [Listener]}
      )

      agents = for n <- 1..3, do: start_supervised!({Agent, fn -> nil end}, id: n)

      for key <- @keys, value <- 1..3 do
        Agent.get(Enum.random(agents), fn _ -> GlobalRegistry.register(Names, key, value) end)
      end

      restart_cluster()
      expected = change_between_batches(agents, fault, 0)

      assert entries() == expected
      assert GlobalRegistry.count(Names) == length(expected)
      registrations = for {key, pid, _value} <- expected, into: MapSet.new(), do: {key, pid}
      assert MapSet.new(in_cluster(keys)) == registrations
      assert announced(%{}) == Enum.frequencies_by(expected, &Tuple.delete_at(&1, 2))
    end
  end

  # From now on, the owner waits for `:continue` before each batch.
  defp restart_cluster do
    test = self()
    :ok = stop_supervised({Tiebeam, @cluster})
    :sys.suspend(Names)
    start_supervised!({Tiebeam, name: @cluster})

    pause = fn
      nil, {:in, :attach}, _name ->
        send(test, :paused)
        receive(do: (:continue -> nil))

      nil, _event, _name ->
        nil
    end

    :sys.install(Names, {pause, nil})
    :sys.resume(Names)
    assert_receive :paused
  end

  # Returns the offline entries before the last batch.
  defp change_between_batches(agents, fault, batch) do
    before = entries()
    if batch == 3, do: inject(fault)
    changes = if batch < 6, do: queue_changes(agents), else: []
    send(Names, :continue)
    Task.await_many(changes)

    case eventually(fn -> Owner.view!(Names).offline == nil || paused() end) do
      :paused ->
        change_between_batches(agents, fault, batch + 1)

      true ->
        assert batch >= 6, "the restore did not leave time for the changes"
        before
    end
  end

  defp paused, do: receive(do: (:paused -> :paused), after: (0 -> nil))

  defp inject(:none), do: :ok

  defp inject(:server_crash) do
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
  end

  defp inject(:second_restart) do
    :ok = stop_supervised({Tiebeam, @cluster})
    start_supervised!({Tiebeam, name: @cluster})
  end

  # A key goes from one process to the next, and a new key appears.
  defp queue_changes(agents) do
    {key, holder, _value} = Enum.random(entries())
    [successor, third] = agents -- [holder]

    for {agent, change} <- [
          {holder, fn _ -> GlobalRegistry.unregister(Names, key) end},
          {successor, fn _ -> {:ok, _owner} = GlobalRegistry.register(Names, key, :moved) end},
          {third, fn _ -> {:ok, _owner} = GlobalRegistry.register(Names, make_ref(), :new) end}
        ] do
      task = Task.async(fn -> Agent.get(agent, change) end)

      eventually(fn ->
        {:messages, messages} = Process.info(Process.whereis(Names), :messages)
        Enum.any?(messages, &match?({:"$gen_call", {^agent, _tag}, _request}, &1))
      end)

      task
    end
  end

  # The sort is stable, so the entries of a key stay in the order of their registration.
  defp entries do
    Names
    |> GlobalRegistry.select([{{:"$1", :"$2", :"$3"}, [], [{{:"$1", :"$2", :"$3"}}]}])
    |> List.keysort(0)
  end

  defp in_cluster(:unique),
    do: Registry.select(@cluster, [{{:"$1", :"$2", :_}, [], [{{:"$1", :"$2"}}]}], scope: Names)

  defp in_cluster(:duplicate),
    do: for({key, pid, _meta, _node} <- Group.rows(@cluster, Names, :any), do: {key, pid})

  defp announced(counts) do
    receive do
      {:register, Names, key, pid, _value} ->
        announced(Map.update(counts, {key, pid}, 1, &(&1 + 1)))

      {:unregister, Names, key, pid} ->
        announced(Map.delete(counts, {key, pid}))
    after
      0 -> counts
    end
  end
end
