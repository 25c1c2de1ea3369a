# `Tiebeam.Lock.trans/4` on a node that is cut off.
defmodule Tiebeam.Lock.OutageTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Netsplit}
  alias Tiebeam.Lock

  @moduletag :extended

  @cluster BeamMember.cluster()

  # Either lock's guard may act first.
  @lost [{:lock_lost, :account}, {:lock_lost, :inner}]

  # Each process counts its steps in the table `:steps`. The function takes a second lock, and
  # works in the caller and in three kinds of other processes.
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
      spawn(fn -> step(:unrelated) end)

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
      step(name)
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
  defp work_steps(holder), do: Map.delete(steps(holder), :unrelated)
  defp exit_reason(holder), do: Beam.on(holder, :persistent_term, :get, [:exit, nil])

  # Returns whether the work has stood still while an unrelated process took 20 steps.
  defp stopped?(holder) do
    {unrelated, work} = Map.pop!(steps(holder), :unrelated)
    eventually(fn -> steps(holder).unrelated >= unrelated + 20 end)
    work_steps(holder) == work
  end

  test "the caller exits when the lease ends, and frees its locks", context do
    %{holder: holder, others: others} = context
    Netsplit.cut([holder], others)
    assert eventually(fn -> exit_reason(holder) end) in @lost
    assert stopped?(holder)

    Netsplit.heal([holder], others)

    for name <- [:account, :inner],
        do:
          assert({:ok, _} = Beam.on(holder, Lock, :acquire, [@cluster, name, [timeout: 60_000]]))
  end

  test "the work takes no step after the next holder's grant", %{holder: holder, others: others} do
    Netsplit.cut([holder], others)

    assert {:ok, _token} =
             Beam.on(hd(others), Lock, :acquire, [@cluster, :account, [timeout: 60_000]])

    at_grant = work_steps(holder)

    Netsplit.heal([holder], others)
    assert eventually(fn -> exit_reason(holder) end) in @lost
    assert work_steps(holder) == at_grant
    assert {:ok, _token} = Beam.on(holder, Lock, :acquire, [@cluster, :inner, [timeout: 60_000]])
    assert work_steps(holder) == at_grant
  end
end
