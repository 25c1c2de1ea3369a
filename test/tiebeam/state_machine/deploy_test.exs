# Replicas of different releases share a machine, and none of them restarts.
defmodule Tiebeam.StateMachine.DeployTest do
  use Support.NodeCase, async: true

  alias Support.Scratch
  alias Tiebeam.{StateMachine, Test}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @timeout 60_000

  # Compiled on each node, with the struct of its release.
  defp source(fields) do
    """
    defmodule Invoice, do: defstruct(#{inspect([number: 0] ++ fields)})

    defmodule Invoices do
      use Tiebeam.StateMachine
      def init(size), do: {:ok, %{next: 1, last: nil, padding: :binary.copy("p", size)}}

      def handle_command(:bill, state),
        do: {:reply, state.next, %{state | next: state.next + 1, last: %Invoice{number: state.next}}}

      def handle_query(:next, state), do: state.next
    end
    """
  end

  defp start(releases, size) do
    names = for _ <- releases, do: Support.Net.name("b")

    for {name, release} <- Enum.zip(names, releases) do
      node =
        Test.start_node([name: name, logger_level: :critical] ++ Keyword.delete(release, :fields))

      Test.call(node, Code, :compile_string, [source(release[:fields] || [])], @timeout)
      cluster = [name: @cluster, voters: names, join: names, data_dir: Scratch.dir()]
      Test.start_child(node, {Tiebeam, cluster})
      machine = [cluster: @cluster, name: "invoices", argument: size, snapshot_every: 5]
      child = %{id: Invoices, start: {Invoices, :start_link, [machine]}}
      Test.start_child(node, child)
      {node, Test.call(node, Process, :whereis, [Invoices])}
    end
  end

  defp call({node, replica}, function, arguments),
    do: Test.call(node, StateMachine, function, [replica | arguments], @timeout)

  # Each replica in turn sends enough commands to write a snapshot.
  defp bill(replicas, count) do
    next = &call(&1, :query, [:next, [consistency: :linear, timeout: @timeout]])
    for replica <- replicas, do: eventually(fn -> next.(replica) == {:ok, 1} end, @timeout)

    for {replica, turn} <- Enum.with_index(replicas ++ replicas) do
      for number <- (turn * count + 1)..((turn + 1) * count),
          do: assert(call(replica, :command, [:bill, @timeout]) == {:ok, number})

      for other <- replicas do
        eventually(fn -> (call(other, :info, []).snapshot || 0) > turn * count end, @timeout)
        assert next.(other) == {:ok, (turn + 1) * count + 1}
      end
    end
  end

  test "a canary adds a field to a struct" do
    [{old, _replica} | _] = replicas = start([[], [], [fields: [currency: "EUR"]]], 0)
    bill(replicas, 5)
    assert %{reloads: reloads} = Test.call(old, Support.Replicas, :status, [@cluster, "invoices"])
    assert reloads > 0
  end

  # Replicas skip checkpoints of the larger state.
  for size <- [0, 200_000] do
    @tag :upgrade
    @tag timeout: 300_000
    test "a replica of the last release shares a state of #{size} bytes" do
      ebin = Support.ReleasedBuild.ebin()

      [_new, {old, _replica} | _] =
        replicas = start([[], [args: ["-pa", ebin]], []], unquote(size))

      assert Path.dirname(Test.call(old, :code, :which, [StateMachine])) == ebin
      bill(replicas, 20)
      assert [_digest] = Enum.uniq(for replica <- replicas, do: call(replica, :info, []).digest)
    end
  end
end
