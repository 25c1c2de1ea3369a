# Every member shows work that is down for as long as it is, and nothing else.
defmodule Tiebeam.Status.AlarmsTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RustMember, Target}
  alias Tiebeam.{DynamicSupervisor, Status}

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()

  setup do
    [voter] = BeamMember.start_voters(1)

    rust =
      RustMember.start(Net.name("r"), join: [voter.node], args: ["--voters", "#{voter.node}"])

    learner = BeamMember.start(Net.name("l"), voters: [voter.node], join: [voter.node])
    eventually(fn -> titles(learner, learner) == [] end)
    %{voter: voter, learner: learner, others: [voter, rust]}
  end

  defp problems(from, member),
    do: Beam.on(from, GenServer, :call, [{:tiebeam, member.node}, :status]).problems

  defp titles(from, member), do: Enum.map(problems(from, member), & &1.title)

  test "a state machine that is down", %{voter: voter, learner: learner, others: others} do
    Beam.on(learner, Code, :eval_string, [
      """
      defmodule Stock do
        use Tiebeam.StateMachine
        def handle_command(count, stock), do: {:reply, :ok, stock + count}
        def handle_query(_query, stock), do: stock
      end
      """
    ])

    spec = Beam.on(learner, Stock, :child_spec, [[cluster: @cluster, name: "stock", argument: 0]])
    spec = Map.put(spec, :restart, :temporary)
    {:ok, replica} = Beam.start_child(learner, spec)
    # A crash before the replica has caught up would also keep its node from getting ready.
    eventually(fn -> Beam.on(learner, :sys, :get_state, [replica]).report.has_run? end)
    Beam.on(learner, Process, :exit, [replica, :out_of_stock])

    for member <- [learner | others] do
      eventually(fn -> titles(voter, member) == ["1 state machine failing"] end)
      assert [%{details: [%{subject: subject, reason: reason}]}] = problems(voter, member)
      assert subject == ~s("stock" on #{learner.node})
      assert reason =~ "out_of_stock"
    end

    assert %{list: [%{name: ~s("stock"), kind: :failing}]} =
             Beam.on(voter, Status.Search, :page, [@cluster, "stock", nil, 1])

    assert Beam.on(voter, Status.Checks, :failures, [@cluster, :health]) == []
    {:ok, _replica} = Beam.start_child(learner, spec)
    for member <- others, do: eventually(fn -> titles(voter, member) == [] end)
  end

  test "a failing child whose node is killed", %{voter: voter, learner: learner} = context do
    supervisor = {DynamicSupervisor, cluster: @cluster, name: "jobs", settle: 0}
    {:ok, _} = Beam.start_child(learner, supervisor)
    code = "Process.sleep(500); exit(:econnrefused)"
    child = %{id: 1, start: {Task, :start_link, [Code, :eval_string, [code]]}}
    {:ok, _} = Beam.on(learner, DynamicSupervisor, :start_child, [{@cluster, "jobs"}, child])
    failing? = &("1 child failing" in titles(voter, &1))
    eventually(fn -> Enum.all?(context.others, failing?) end)
    BeamMember.kill(learner)
    {:ok, _} = Beam.start_child(voter, supervisor)

    await_next_owner = fn again ->
      assert Enum.all?(context.others, failing?)
      listed = Beam.on(voter, DynamicSupervisor, :failing_children, [{@cluster, "jobs"}])
      unless Enum.any?(listed, &(&1.node == voter.node)), do: again.(again)
    end

    await_next_owner.(await_next_owner)
  end

  test "a learner that leaves", %{learner: learner} do
    :ok = Beam.on(learner, Tiebeam, :leave, [@cluster])
    status = Beam.on(learner, Status, :read, [@cluster])
    assert [%{title: "Shutting down", severity: :warning}] = status.problems
    assert status.cluster.health.troubles in [[], ["is shutting down"]]
  end
end
