# A replicated state machine on three real nodes.
defmodule Tiebeam.StateMachine.ClusterTest do
  use Support.NodeCase, async: true

  alias Support.{Bank, Beam, BeamMember, Net}
  alias Tiebeam.StateMachine

  @cluster BeamMember.cluster()
  @accounts ~w(a b c d)

  defp on(node, module, function, arguments),
    do: Beam.on(node, module, function, arguments, 60_000)

  defp query(node, query, options \\ []), do: on(node, Bank, :query, [query, options])
  defp info(node), do: on(node, StateMachine, :info, [Bank])

  defp start_machine(node),
    do:
      {:ok, _} =
        Beam.start_child(node, {Bank, cluster: @cluster, name: "bank", snapshot_every: 40})

  # A client that makes sequential transfers on one node, until it is stopped or the node goes
  # down. It counts completed transfers and those with an unknown outcome.
  defp client(node, seed) do
    Task.async(fn ->
      :rand.seed(:exsss, seed)
      transfer(node, %{done: 0, unknown: 0})
    end)
  end

  defp transfer(node, known) do
    receive do
      :stop -> known
    after
      0 ->
        [from, to] = Enum.take_random(@accounts, 2)

        case attempt(node, {:transfer, from, to, :rand.uniform(9)}) do
          {:ok, :ok} -> transfer(node, %{known | done: known.done + 1})
          {:ok, :insufficient} -> transfer(node, known)
          {:error, :unknown} -> transfer(node, %{known | unknown: known.unknown + 1})
          {:error, _not_done} -> transfer(node, known)
          :gone -> %{known | unknown: known.unknown + 1}
        end
    end
  end

  defp attempt(node, command) do
    Beam.on(node, Bank, :command, [command], 60_000)
  catch
    _kind, _reason -> :gone
  end

  @tag :full
  test "queries see acknowledged commands across server crashes" do
    [one | _] = nodes = BeamMember.start_voters(3)
    for node <- nodes, do: start_machine(node)
    eventually(fn -> on(one, Bank, :command, [{:deposit, "a", 5}]) == {:ok, :ok} end)
    {:ok, balance} = query(one, {:balance, "a"})

    # The restarted server has no data until the node has rejoined.
    Beam.on(one, :erlang, :exit, [Beam.on(one, Process, :whereis, [:tiebeam]), :kill])

    replies =
      for _ <- 1..2_000, do: query(one, {:balance, "a"}, consistency: :local, timeout: 30_000)

    assert Enum.uniq(replies) == [{:ok, balance}]
  end

  @tag :extended
  test "a replica without a quorum answers only local queries" do
    [one | others] = nodes = BeamMember.start_voters(3)
    for node <- nodes, do: start_machine(node)
    eventually(fn -> query(one, :total) == {:ok, 0} end)
    Enum.each(others, &BeamMember.kill/1)

    assert query(one, :total, timeout: 500) == {:error, :no_quorum}
    assert query(one, :total, consistency: :local) == {:ok, 0}
  end

  test "leader failover applies each command exactly once" do
    nodes = BeamMember.start_voters(3, session_ttl: 3_000)
    for node <- nodes, do: start_machine(node)

    for account <- @accounts do
      eventually(fn ->
        on(hd(nodes), Bank, :command, [{:deposit, account, 100}])
        query(hd(nodes), {:balance, account}) != {:ok, 0}
      end)
    end

    {:ok, total} = query(hd(nodes), :total)
    clients = for {node, seed} <- Enum.with_index(nodes), do: client(node, seed)
    eventually(fn -> info(hd(nodes)).commands > 60 end)

    {:ok, leader, _term} = BeamMember.leader(hd(nodes))
    {[killed], rest} = Enum.split_with(nodes, &(&1.node == leader))
    BeamMember.kill(killed)

    # The other nodes continue, and write further snapshots.
    before = info(hd(rest)).commands
    eventually(fn -> info(hd(rest)).commands > before + 100 end)
    for client <- clients, do: send(client.pid, :stop)
    known = Task.await_many(clients, 120_000)

    [voters, join] = for known <- [nodes, rest], do: Enum.map(known, & &1.node)

    joined =
      BeamMember.start(Net.name("b"),
        join: join,
        voters: voters,
        profile: :fast,
        session_ttl: 1_000
      )

    start_machine(joined)
    all = [joined | rest]

    for node <- all,
        do: eventually(fn -> query(node, :total) == {:ok, total} end)

    [{commands, _digest}] =
      eventually(fn ->
        states = all |> Enum.map(&info/1) |> Enum.map(&{&1.commands, &1.digest}) |> Enum.uniq()
        if length(states) == 1, do: states
      end)

    assert %{snapshot: snapshot} = info(joined)
    assert snapshot > 0 and snapshot <= commands

    # Each acknowledged transfer was applied exactly once, and each unknown one at most once.
    {:ok, seen} = query(joined, :seen)
    done = Enum.sum(for client <- known, do: client.done)
    unknown = Enum.sum(for client <- known, do: client.unknown)
    assert seen in done..(done + unknown)
    {:ok, %{"accounts" => accounts}} = query(joined, :all)
    assert Enum.all?(accounts, fn {_account, balance} -> balance >= 0 end)
  end
end
