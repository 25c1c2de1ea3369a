# Conflict resolution: several processes hold the same name when a netsplit heals.
defmodule Tiebeam.Registry.ConflictsTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Contenders, Names, Net}
  alias Tiebeam.Registry

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp start(options \\ []) do
    a = BeamMember.start(Net.name("a"), options)
    b = BeamMember.start(Net.name("b"), [join: [a.node]] ++ options)
    await_joined([a, b])
    cut([a], [b])
    [a, b]
  end

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments])

  defp crash_server(peer) do
    server = Beam.on(peer, Process, :whereis, [:tiebeam])
    Beam.on(peer, :erlang, :exit, [server, :kill])
    eventually(fn -> Beam.on(peer, Process, :whereis, [:tiebeam]) not in [nil, server] end)
  end

  defp alive?(peer, pid), do: Beam.on(peer, Process, :alive?, [pid])

  # Returns the holder of a name, once both nodes agree.
  defp holder([a, b], name) do
    eventually(fn ->
      case for(peer <- [a, b], do: on(peer, Registry, :whereis, [name])) do
        [pid, pid] when pid != nil -> pid
        _ -> nil
      end
    end)
  end

  test "a :via conflict leaves exactly one process" do
    [a, b] = members = start()
    names = for kind <- [:plain, :traps_exits, :supervisor], n <- 1..5, do: {kind, n}
    started = for peer <- members, do: on(peer, Contenders, :start, [names ++ [{:notify, 1}]])
    # Registration options survive a server restart.
    for peer <- members, do: crash_server(peer)
    heal([a], [b])

    for {name, [one, other]} <- Enum.zip(names, Enum.zip_with(started, & &1)) do
      winner = holder(members, name)
      [lost] = [one, other] -- [winner]
      [loser_node, winner_node] = if node(lost) == a.node, do: [a, b], else: [b, a]
      eventually(fn -> not alive?(loser_node, lost) end)
      assert alive?(winner_node, winner)
    end

    # The process that asked to be notified continues.
    holder(members, {:notify, 1})
    for {peer, pids} <- Enum.zip(members, started), do: assert(alive?(peer, List.last(pids)))
  end

  test "a :via conflict policy survives a server crash" do
    [a, b] = members = start()

    pids =
      for peer <- members do
        eventually(fn -> elem(on(peer, Tiebeam.Registry.Writes.Claim, :gate, []), 2) end)
        :ok = Beam.on(peer, :sys, :suspend, [:tiebeam])
        [pid] = on(peer, Contenders, :start, [[{:plain, 1}]])
        crash_server(peer)
        {peer, pid}
      end

    heal([a], [b])
    winner = holder(members, {:plain, 1})
    for {peer, pid} <- pids, do: eventually(fn -> alive?(peer, pid) == (pid == winner) end)
  end

  test "a new node cannot take an existing name" do
    register = fn peer, names ->
      for {_, pid, :ok} <- on(peer, Names, :register, [names, []]), do: pid
    end

    old = BeamMember.start(Net.name("b"))
    pids = register.(old, Enum.to_list(1..10) ++ ["db"])
    new = BeamMember.start(Net.name("a"))
    [_contender] = register.(new, ["db"])
    # Names keep their age across a server restart.
    crash_server(old)
    true = Beam.on(new, Node, :connect, [old.node])
    await_joined([old, new])
    eventually(fn -> on(new, Registry, :whereis, [1]) == hd(pids) end)
    assert holder([old, new], "db") == List.last(pids)
  end

  test "a server crash does not backdate new names" do
    register = fn peer ->
      for {_, pid, :ok} <- on(peer, Names, :register, [["db"], []]), do: pid
    end

    old = BeamMember.start(Net.name("a"))
    new = BeamMember.start(Net.name("b"))
    [first] = register.(new)
    crash_server(old)
    [_contender] = register.(old)
    true = Beam.on(new, Node, :connect, [old.node])
    await_joined([old, new])
    assert holder([old, new], "db") == first
  end

  test "mass conflicts do not exhaust restart intensity" do
    [a, b] = members = start()
    names = fn kind -> for n <- 1..10, do: {kind, n} end
    kinds = [:permanent, :transient, :temporary, :dynamic]

    supervisors =
      for peer <- members,
          kind <- kinds,
          do: {peer, on(peer, Contenders, :supervise, [kind, names.(kind)])}

    heal([a], [b])
    for kind <- kinds, name <- names.(kind), do: holder(members, name)

    eventually(fn ->
      children =
        for {peer, supervisor} <- supervisors,
            do: Beam.on(peer, Supervisor, :count_children, [supervisor])

      Enum.sum(for %{active: active} <- children, do: active) == 10 * length(kinds)
    end)

    for {peer, supervisor} <- supervisors, do: assert(alive?(peer, supervisor))
  end

  test "the cluster's :on_conflict is the default policy" do
    [a, b] = members = start(on_conflict: :standby)
    [[one], [other]] = for peer <- members, do: on(peer, Contenders, :start, [[{:plain, 1}]])
    heal([a], [b])
    winner = holder(members, {:plain, 1})
    [waiting] = [one, other] -- [winner]
    [at_waiting, winner_node] = if node(waiting) == a.node, do: [a, b], else: [b, a]
    assert alive?(at_waiting, waiting)
    Beam.on(winner_node, :erlang, :exit, [winner, :kill])
    eventually(fn -> on(at_waiting, Registry, :whereis, [{:plain, 1}]) == waiting end)
  end
end
