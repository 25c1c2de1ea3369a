# The options that `Tiebeam.DynamicSupervisor` shares with Elixir's, and its counts.
defmodule Tiebeam.DynamicSupervisor.OptionsTest do
  use Support.NodeCase

  alias Tiebeam.DynamicSupervisor
  alias Tiebeam.DynamicSupervisor.{Failing, Replica.Driver}

  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @supervisor {@cluster, "s"}

  defmodule Counter do
    @behaviour DynamicSupervisor
    def start_link(test, count), do: Agent.start_link(fn -> send(test, {:started, count}) end)
    def handoff({:started, count}), do: [count + 1]
  end

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1})
    :ok
  end

  defp start(options) do
    defaults = [cluster: @cluster, name: "s", settle: 10, extra_arguments: [self()]]
    start_supervised!({DynamicSupervisor, defaults ++ options}, id: :supervisor)
  end

  defp start_child(id, type \\ :worker) do
    DynamicSupervisor.start_child(@supervisor, %{
      id: id,
      type: type,
      start: {Counter, :start_link, [id]}
    })
  end

  for promise <- [:strong, :eventual] do
    test "#{promise}: :max_children rejects new children, but no restart" do
      start(consistency: unquote(promise), max_children: 3)
      {:ok, first} = start_child(0, :supervisor)
      results = Task.async_stream(1..20, &start_child/1, max_concurrency: 20, timeout: :infinity)
      assert Enum.count(results, &(&1 == {:ok, {:error, :max_children}})) == 18
      assert start_child(21) == {:error, :max_children}
      refute_received {:started, 21}
      assert start_child(0) == {:error, {:already_started, first}}

      assert DynamicSupervisor.count_children(@supervisor) ==
               %{specs: 3, active: 3, supervisors: 1, workers: 2}

      Process.exit(first, :kill)
      eventually(fn -> DynamicSupervisor.whereis(@supervisor, 0) not in [nil, first] end)
      :ok = DynamicSupervisor.terminate_child(@supervisor, 0)
      assert %{specs: 2, supervisors: 0} = DynamicSupervisor.count_children(@supervisor)
      assert {:ok, _pid} = start_child(21)
    end
  end

  test ":extra_arguments precede the handoff arguments" do
    start([])
    {:ok, _pid} = start_child(1)
    stop_supervised!(:supervisor)
    start([])
    assert_receive {:started, 2}
  end

  test "failing children are published without waiting for the cluster server" do
    config = %{cluster: @cluster, name: "s"}
    for id <- [1, 2], do: Failing.put(config, id, {:crashed, :first}, 3, false)
    :sys.suspend(:tiebeam)
    Failing.put(config, 1, {:crashed, :second}, 3, false)
    Failing.delete(config, 2)
    :sys.resume(:tiebeam)
    for _change <- 1..4, do: assert_receive({_reference, :ok})
    assert [%{id: 1, reason: ":second"}] = DynamicSupervisor.failing_children(@supervisor)
  end

  test "a full replication queue logs one warning" do
    forwarder = start_supervised!({Task, fn -> Process.sleep(:infinity) end})
    flood = fn -> for n <- 1..10_100, do: Driver.forward(forwarder, node(), n) end
    assert [_before, _after] = String.split(ExUnit.CaptureLog.capture_log(flood), "dropping")
  end
end
