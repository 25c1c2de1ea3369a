# `Tiebeam.Lock.trans/4` on a node that is cut off.
defmodule Tiebeam.Lock.OutageTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Netsplit}
  alias Tiebeam.Lock

  @moduletag :extended

  @cluster BeamMember.cluster()

  # Each process counts its steps in the table `:steps`, until that has the row `:finish`. The
  # function takes a second lock, and works in the caller and in three kinds of other processes.
  @work ~S"""
  defmodule Work do
    def start(cluster) do
      spawn(fn ->
        :ets.new(:steps, [:named_table, :public])
        {:ok, tasks} = Task.Supervisor.start_link()
        {_caller, monitor} = spawn_monitor(fn -> exit({:returned, run(cluster, tasks)}) end)
        receive do: ({:DOWN, ^monitor, _, _, reason} -> :persistent_term.put(:exit, reason))
        Process.sleep(:infinity)
      end)
    end

    defp run(cluster, tasks) do
      spawn_link(fn -> step(:earlier) end)

      Tiebeam.Lock.trans(cluster, :account, fn ->
        Tiebeam.Lock.trans(cluster, :inner, fn ->
          stream = Task.Supervisor.async_stream_nolink(tasks, [:stream], &step/1, timeout: :infinity)
          Task.async(fn -> Stream.run(stream) end)
          Task.Supervisor.async_nolink(tasks, fn -> step(:task) end)
          spawn_link(fn -> step(:linked) end)
          step(:caller)
        end)
      end)
    end

    defp step(name) do
      :ets.update_counter(:steps, name, 1, {name, 0})
      Process.send_after(self(), :step, 5)
      receive do: (:step -> :ok)
      if :ets.member(:steps, :finish), do: :saved, else: step(name)
    end

    def steps, do: if(:ets.whereis(:steps) == :undefined, do: %{}, else: Map.new(:ets.tab2list(:steps)))
  end
  """

  setup do
    nodes = BeamMember.start_voters(3)
    {:ok, leader, _term} = BeamMember.leader(hd(nodes))
    holder = Enum.find(nodes, &(&1.node != leader))
    Beam.on(holder, Code, :eval_string, [@work])
    Beam.on(holder, Work, :start, [@cluster])
    eventually(fn -> map_size(steps(holder)) == 5 end)
    %{holder: holder, others: nodes -- [holder]}
  end

  defp steps(holder), do: Beam.on(holder, Work, :steps, [])
  defp work_steps(holder), do: Map.delete(steps(holder), :earlier)
  defp exit_reason(holder), do: Beam.on(holder, :persistent_term, :get, [:exit, nil])

  # Returns whether the work has stood still while the caller's earlier process took 20 steps.
  defp paused?(holder) do
    {earlier, work} = Map.pop!(steps(holder), :earlier)
    eventually(fn -> steps(holder).earlier >= earlier + 20 end)
    work_steps(holder) == work
  end

  test "the work pauses without a lease, and then finishes", %{holder: holder, others: others} do
    Netsplit.cut([holder], others)
    eventually(fn -> paused?(holder) end)
    paused = work_steps(holder)

    # The session expires, so the locks are acquired again.
    eventually(fn -> Beam.on(hd(others), Lock, :list, [@cluster]) == [] end)
    assert work_steps(holder) == paused
    Netsplit.heal([holder], others)

    eventually(fn ->
      Enum.all?(work_steps(holder), fn {name, count} -> count > paused[name] end)
    end)

    Beam.on(holder, :ets, :insert, [:steps, {:finish, 0}])
    assert eventually(fn -> exit_reason(holder) end) == {:returned, :saved}
    eventually(fn -> Beam.on(hd(others), Lock, :list, [@cluster]) == [] end)
  end

  if Lock.Pauser.may_lose_timeouts?() do
    @sleeper ~S"""
    spawn(fn ->
      sleep = fn -> :ets.insert(:steps, {:asleep, 0}) && Process.sleep(:infinity) end
      {_caller, monitor} = spawn_monitor(fn -> Tiebeam.Lock.trans(cluster, :sleeper, sleep) end)
      receive do: ({:DOWN, ^monitor, _, _, reason} -> :persistent_term.put(:sleeper, reason))
    end)
    """

    @tag :full
    test "a sleep that outlasts a pause frees its lock", %{holder: holder, others: others} do
      Beam.on(holder, Code, :eval_string, [@sleeper, [cluster: @cluster]])
      eventually(fn -> steps(holder)[:asleep] end)
      Netsplit.cut([holder], others)
      eventually(fn -> Beam.on(hd(others), Lock, :list, [@cluster]) == [] end)
      Netsplit.heal([holder], others)

      reason = eventually(fn -> Beam.on(holder, :persistent_term, :get, [:sleeper, nil]) end)
      assert reason == {:lock_lost, :sleeper}
      assert exit_reason(holder) == nil
    end
  end

  test "the work takes no step after the next holder's grant", %{holder: holder, others: others} do
    Netsplit.cut([holder], others)

    assert {:ok, _token} =
             Beam.on(hd(others), Lock, :acquire, [@cluster, :account, [timeout: 60_000]])

    at_grant = work_steps(holder)

    Netsplit.heal([holder], others)
    assert eventually(fn -> exit_reason(holder) end) == {:lock_lost, :account}
    assert work_steps(holder) == at_grant
    assert {:ok, _token} = Beam.on(holder, Lock, :acquire, [@cluster, :inner, [timeout: 60_000]])
    assert work_steps(holder) == at_grant
  end
end
