# The registry on several real BEAM nodes.
defmodule Tiebeam.Registry.ClusterTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Departure, Names, Net}
  alias Tiebeam.{Group, Registry}

  @cluster BeamMember.cluster()

  # Starts members that see each other.
  defp start(count) do
    first = BeamMember.start(Net.name("b"))
    others = for _ <- 2..count//1, do: BeamMember.start(Net.name("b"), join: [first.node])
    members = [first | others]
    await_joined(members)
    members
  end

  defp on(peer, function, arguments),
    do: Beam.on(peer, Registry, function, [@cluster | arguments])

  defp register(peer, names, options \\ []),
    do: Beam.on(peer, Names, :register, [@cluster, names, options])

  defp view(peer, names), do: Beam.on(peer, Names, :view, [@cluster, names])

  defp group(peer, function, arguments),
    do: Beam.on(peer, Group, function, [@cluster | arguments])

  @tag :extended
  test "a member's names and groups are gone at the event of its departure" do
    [a, b] = start(2)
    server = fn peer -> Beam.on(peer, Process, :whereis, [:tiebeam]) end
    crash = fn peer -> Beam.on(peer, Process, :exit, [server.(peer), :kill]) end

    depart = fn observer, owner, count, cause ->
      listed = {count, div(count, 10)}

      eventually(fn ->
        Beam.on(observer, Departure, :listed, [@cluster, owner.node]) == listed
      end)

      subscriber = Beam.on(observer, Departure, :observe, [@cluster, owner.node])
      cause.()
      Beam.on(observer, Departure, :result, [subscriber])
    end

    # The core purges these in the same step, in the next one, and in batches.
    for count <- [100, 230, 500, 5_000] do
      c = BeamMember.start(Net.name("b"), join: [a.node])
      :ok = Beam.on(c, Departure, :populate, [@cluster, count])
      leave = fn -> :ok = Beam.on(c, Tiebeam, :leave, [@cluster]) end

      {change, cause} =
        if count == 500, do: {:left, leave}, else: {:down, fn -> BeamMember.kill(c) end}

      assert depart.(a, c, count, cause) == {change, {0, 0}}
    end

    # The observer's own server crashes, or leaves.
    :ok = Beam.on(b, Departure, :populate, [@cluster, 5_000])
    assert depart.(a, b, 5_000, fn -> crash.(a) end) == {:down, {0, 0}}
    leave = fn -> :ok = Beam.on(a, Tiebeam, :leave, [@cluster]) end
    assert depart.(a, b, 5_000, leave) == {:left, {0, 0}}
  end

  test "each membership of a burst reaches a peer before the joiner's next message" do
    [a, b] = start(2)
    assert Beam.on(a, Names, :overtaken_joins, [@cluster, b.node, 500]) == []
  end

  test "a name is visible cluster-wide until its holder exits" do
    [a, b, c] = members = start(3)
    names = for n <- 1..200, do: {"name", n}
    registered = register(a, names)
    pids = for {_, pid, :ok} <- registered, do: pid
    assert length(pids) == 200
    assert view(a, names) == pids
    for peer <- [b, c], do: eventually(fn -> view(peer, names) == pids end)
    assert on(b, :lookup, [{"name", 1}]) == {hd(pids), a.node}
    assert on(b, :local_names, []) == []
    assert on(b, :count, []) == 200

    assert on(b, :register, [{"name", 1}, Beam.on(b, :erlang, :whereis, [:init])]) ==
             {:error, {:taken, hd(pids)}}

    remote = Beam.on(a, :erlang, :whereis, [:init])
    assert on(b, :register, [:remote, remote]) == {:error, {:not_local, remote, a.node}}

    assert {:error, {:invalid, text}} =
             Beam.on(b, GenServer, :call, [:tiebeam, {:register, :default, :remote, remote}])

    assert text =~ "#{a.node}"

    # A process exits.
    Beam.on(a, :erlang, :exit, [hd(pids), :kill])
    for peer <- members, do: eventually(fn -> on(peer, :whereis, [{"name", 1}]) == nil end)
    assert on(b, :count, []) == 199

    # A node goes down.
    BeamMember.kill(a)
    for peer <- [b, c], do: eventually(fn -> on(peer, :count, []) == 0 end)
    assert on(b, :names, []) == []
    assert [{_, _, :ok}] = register(b, [{"name", 2}])
    eventually(fn -> on(c, :count, []) == 1 end)
  end

  test "remote waiters see registrations and metadata updates" do
    [a, b] = start(2)
    waiting = Task.async(fn -> on(b, :await, [:service, [timeout: 20_000]]) end)
    [{_, pid, :ok}] = register(a, [:service])
    assert Task.await(waiting, 60_000) == {:ok, pid, a.node}
    assert on(a, :update_meta, [:service, :new]) == :ok
    assert on(b, :update_meta, [:service, :mine]) == {:error, {:taken, pid}}
    eventually(fn -> on(b, :lookup, [:service]) == {pid, :new} end)
  end

  test "groups span all nodes" do
    [a, b] = start(2)
    [init_a, init_b] = for peer <- [a, b], do: Beam.on(peer, :erlang, :whereis, [:init])

    for {peer, pid} <- [{a, init_a}, {b, init_b}],
        do: assert(group(peer, :join, [:g, pid, peer.node]) == :ok)

    for {peer, local} <- [{a, init_a}, {b, init_b}] do
      eventually(fn -> length(group(peer, :members, [:g])) == 2 end)

      assert Enum.sort(group(peer, :lookup, [:g])) ==
               Enum.sort([{init_a, a.node}, {init_b, b.node}])

      assert group(peer, :local_members, [:g]) == [local]
    end

    [{_name, exiting, :ok}] = register(a, [:exiting])
    :ok = group(a, :join, [:g, exiting])
    eventually(fn -> exiting in group(b, :members, [:g]) end)
    Beam.on(a, :erlang, :exit, [exiting, :kill])
    for peer <- [a, b], do: eventually(fn -> exiting not in group(peer, :members, [:g]) end)

    BeamMember.kill(a)
    eventually(fn -> group(b, :members, [:g]) == [init_b] end)
  end

  test "a plain node registers through a member" do
    [a, b] = start(2)
    plain = Beam.start_peer(Net.name("p"))
    true = Beam.on(plain, :net_kernel, :connect_node, [a.node])
    call = fn request -> Beam.on(plain, :gen_server, :call, [{:tiebeam, a.node}, request]) end

    remote_holder = Beam.on(plain, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    assert call.({:register, :default, "guest", remote_holder, %{from: :plain}}) == :ok
    assert call.({:lookup, :default, "guest"}) == {remote_holder, %{from: :plain}}
    eventually(fn -> on(b, :lookup, ["guest"]) == {remote_holder, %{from: :plain}} end)

    [{_, pid, :ok}] = register(b, ["host"])
    eventually(fn -> call.({:whereis, :default, "host"}) == pid end)
    assert call.({:register, :default, "host", remote_holder}) == {:error, {:taken, pid}}

    assert {:error, {:invalid, _}} =
             call.({:register, :default, fn -> :no_name end, remote_holder})

    # Other nodes must not remove the names of a node's own processes.
    [{_, local, :ok}] = register(a, ["own"])
    assert {:error, {:invalid, text}} = call.({:unregister, :default, "own"})
    assert text =~ "only that node"
    assert on(a, :whereis, ["own"]) == local
    assert group(a, :join, [:g, local]) == :ok
    assert {:error, {:invalid, _}} = call.({:leave, :default, :g, local})
    assert group(a, :members, [:g]) == [local]
    assert call.({:unregister, :default, "host"}) == {:error, {:taken, pid}}
    assert call.({:register, :default, "second", remote_holder}) == :ok
    assert call.({:unregister, :default, "second"}) == :ok
    # Other nodes cannot use the internal requests of local callers.
    assert call.(
             {:registry, {:unregister, :default, :erlang.term_to_binary("guest"), nil}, nil, nil,
              nil}
           ) ==
             {:error, :unknown_request}

    # The member that registered the process monitors it.
    Beam.on(plain, :erlang, :exit, [remote_holder, :kill])
    for peer <- [a, b], do: eventually(fn -> on(peer, :whereis, ["guest"]) == nil end)
    assert call.({:unregister, :default, "guest"}) == {:error, :unknown}
  end

  test "a plain node's membership lasts while any owner does" do
    [a, b] = members = start(2)
    plain = Beam.start_peer(Net.name("p"))
    remote_holder = Beam.on(plain, :erlang, :spawn, [:timer, :sleep, [:infinity]])

    for peer <- members do
      true = Beam.on(plain, :net_kernel, :connect_node, [peer.node])

      assert Beam.on(plain, :gen_server, :call, [
               {:tiebeam, peer.node},
               {:join, :default, "g", remote_holder}
             ]) == :ok

      # The row records the member that handled the last request.
      for peer <- members,
          do: eventually(fn -> group(peer, :members, ["g"]) == [remote_holder] end)
    end

    # This member's restarted server does not find its own entry in the row.
    server = Beam.on(a, Process, :whereis, [:tiebeam])
    Beam.on(a, :erlang, :exit, [server, :kill])
    eventually(fn -> Beam.on(a, Process, :whereis, [:tiebeam]) not in [nil, server] end)
    [{_, marker, :ok}] = register(b, ["marker"])
    eventually(fn -> on(a, :whereis, ["marker"]) == marker end)
    BeamMember.kill(b)
    eventually(fn -> on(a, :whereis, ["marker"]) == nil end)
    assert group(a, :members, ["g"]) == [remote_holder]
  end

  # A Rust CLI node registers names and groups on request.
  test "names and groups replicate to Rust nodes" do
    [a, b] = start(2)
    rust = Support.RustMember.start(Net.name("r"), join: [a.node], args: ["--profile", "fast"])
    nodes = Enum.sort([a.node, b.node, rust.node])
    eventually(fn -> BeamMember.alive(a) == nodes and BeamMember.alive(b) == nodes end)

    # A name from a BEAM node is known on the Rust node.
    [{_, pid, :ok}] = register(a, [{"beam", 1}])

    eventually(fn ->
      Support.RustMember.call(rust, {:lookup, :default, {"beam", 1}}) == {pid, a.node}
    end)

    assert group(a, :join, [:g, pid, :from_beam]) == :ok
    eventually(fn -> Support.RustMember.call(rust, {:members, :default, :g}) == [pid] end)
    assert Support.RustMember.call(rust, {:groups, :default}) == [{:g, [{pid, :from_beam}]}]

    # The Rust node registers and monitors the process, and a BEAM node calls it by name.
    {:ok, agent} = Agent.start(fn -> :answer end)
    assert Support.RustMember.call(rust, {:register, :default, :agent, agent, "meta"}) == :ok

    assert {:error, {:taken, ^pid}} =
             Support.RustMember.call(rust, {:register, :default, {"beam", 1}, agent})

    for peer <- [a, b], do: eventually(fn -> on(peer, :lookup, [:agent]) == {agent, "meta"} end)
    via = {:via, Registry, {@cluster, :agent}}
    assert Beam.on(b, Agent, :get, [via, Function, :identity, []]) == :answer
    assert on(b, :local_names, []) == []
    Agent.stop(agent)
    for peer <- [a, b], do: eventually(fn -> on(peer, :whereis, [:agent]) == nil end)

    Beam.on(a, :erlang, :exit, [pid, :kill])
    eventually(fn -> Support.RustMember.call(rust, {:names, :default}) == [] end)
  end

  test "a Rust node's new Unicode scope replicates" do
    [a] = start(1)
    rust = Support.RustMember.start(Net.name("r"), join: [a.node], args: ["--profile", "fast"])
    server = Beam.on(a, Process, :whereis, [:tiebeam])
    assert Support.RustMember.call(rust, {:register, "部屋", :first, self(), nil}) == :ok
    assert Support.RustMember.call(rust, {:register, :default, :second, self(), nil}) == :ok

    # Names replicate in order. Polling for the first one would create the atom.
    eventually(fn -> on(a, :whereis, [:second]) == self() end)
    assert on(a, :whereis, [:first, [scope: :部屋]]) == self()
    assert Beam.on(a, Process, :whereis, [:tiebeam]) == server
  end

  test "a healed netsplit resolves conflicts and notifies losers" do
    [a, b, c] = members = start(3)
    cut([a], [b, c])
    conflicting = for n <- 1..1_000, do: {:both, n}
    names_a = for n <- 1..200, do: {:ours, n}
    names_b = for n <- 1..200, do: {:theirs, n}
    on_a = register(a, conflicting)
    on_b = register(b, conflicting)
    for {_, _, reply} <- on_a ++ on_b, do: assert(reply == :ok)

    one_side =
      for {peer, names} <- [{a, names_a}, {c, names_b}], entry <- register(peer, names), do: entry

    pids_a = for {_, pid, _} <- on_a, do: pid
    pids_b = for {_, pid, _} <- on_b, do: pid
    eventually(fn -> view(a, conflicting) == pids_a and view(c, conflicting) == pids_b end)
    heal([a], [b, c])

    views =
      eventually(fn ->
        [view | others] = for peer <- members, do: view(peer, conflicting)
        if Enum.all?(others, &(&1 == view)) and nil not in view, do: view
      end)

    winners =
      for {pid, one, other} <- Enum.zip([views, pids_a, pids_b]) do
        assert pid in [one, other]
        pid
      end

    losers = (pids_a ++ pids_b) -- winners
    assert length(losers) == 1_000

    # Each loser was notified once, with the current holder, and none was stopped.
    events = fn ->
      for peer <- [a, b], {pid, event} <- Beam.on(peer, Names, :events, []), do: {pid, event}
    end

    eventually(fn -> length(events.()) >= 1_000 end)

    assert Enum.sort(events.()) ==
             Enum.sort(
               for {name, winner, one, other} <- Enum.zip([conflicting, winners, pids_a, pids_b]),
                   loser = if(winner == one, do: other, else: one),
                   do: {loser, {:lost, :default, name, winner}}
             )

    assert length(Beam.on(a, Names, :alive, [pids_a])) +
             length(Beam.on(b, Names, :alive, [pids_b])) == 2_000

    # Names from only one side are on all nodes.
    for peer <- members do
      eventually(fn ->
        view(peer, names_a ++ names_b) == for({_, pid, :ok} <- one_side, do: pid)
      end)

      eventually(fn -> on(peer, :count, []) == 1_400 end)
    end
  end

  test "a conflict loser follows its :on_conflict policy" do
    [a, b] = members = start(2)
    cut([a], [b])
    [exit_a, exit_b] = for peer <- members, do: register(peer, [:exit], on_conflict: :exit)
    [wait_a, wait_b] = for peer <- members, do: register(peer, [:wait], on_conflict: :standby)
    heal([a], [b])

    pid = fn [{_, pid, :ok}] -> pid end

    alive = fn ->
      for {peer, entry} <- [{a, exit_a}, {b, exit_b}],
          p <- Beam.on(peer, Names, :alive, [[pid.(entry)]]),
          do: p
    end

    eventually(fn -> match?([_], alive.()) end)
    for peer <- members, do: eventually(fn -> [on(peer, :whereis, [:exit])] == alive.() end)

    pids = [pid.(wait_a), pid.(wait_b)]

    [winner] =
      eventually(fn ->
        with [[p], [p]] <- Enum.map(members, &view(&1, [:wait])), do: [p], else: (_ -> nil)
      end)

    [waiting] = pids -- [winner]
    at = if node(waiting) == a.node, do: a, else: b

    eventually(fn ->
      {waiting, {:lost, :default, :wait, winner}} in Beam.on(at, Names, :events, [])
    end)

    holder = if at == a, do: b, else: a
    Beam.on(holder, :erlang, :exit, [winner, :kill])
    for peer <- members, do: eventually(fn -> on(peer, :whereis, [:wait]) == waiting end)

    eventually(fn ->
      {waiting, {:promoted, :default, :wait}} in Beam.on(at, Names, :events, [])
    end)
  end

  test "a process stands by for a name that another node holds" do
    [a, b] = members = start(2)
    standby = [on_conflict: :standby]
    [{_, old, :ok}] = register(a, [:db])
    eventually(fn -> view(b, [:db]) == [old] end)

    # These callers need the name now.
    other = Beam.on(b, :erlang, :whereis, [:init])
    via = {@cluster, :default, :db, nil, standby}
    assert Beam.on(b, Registry, :register_name, [via, other]) == :no

    assert on(b, :register_with_retry, [:db, other, nil, [timeout: 0] ++ standby]) ==
             {:error, {:taken, old}}

    assert [{_, new, :ok}, {_, _second, {:error, {:taken, ^old}}}] =
             register(b, [:db, :db], standby)

    assert view(b, [:db]) == [old]
    Beam.on(a, :erlang, :exit, [old, :kill])
    for peer <- members, do: eventually(fn -> on(peer, :lookup, [:db]) == {new, b.node} end)
    events = [{new, {:lost, :default, :db, old}}, {new, {:promoted, :default, :db}}]
    eventually(fn -> Beam.on(b, Names, :events, []) == events end)
  end

  test "a custom resolver picks the winner" do
    [a, b] = members = start(2)
    cut([a], [b])

    [entries_a, entries_b] =
      for peer <- members, do: register(peer, [:last], resolve: {Names, :last_node})

    for peer <- members,
        do: [{_, _, :ok}] = register(peer, [:neither], resolve: {Names, :neither})

    for peer <- members,
        do: [{_, _, :ok}] = register(peer, [:broken], resolve: {Names, :no_such_function})

    heal([a], [b])

    {_, last, _} =
      [entries_a, entries_b] |> List.flatten() |> Enum.max_by(fn {_, pid, _} -> node(pid) end)

    for peer <- members, do: eventually(fn -> view(peer, [:last, :neither]) == [last, nil] end)

    eventually(fn ->
      with [[p], [p]] when p != nil <- Enum.map(members, &view(&1, [:broken])),
           do: p,
           else: (_ -> nil)
    end)

    for peer <- members,
        do:
          eventually(fn ->
            Enum.any?(
              Beam.on(peer, Names, :events, []),
              &match?({_, {:lost, _, :neither, nil}}, &1)
            )
          end)
  end
end
