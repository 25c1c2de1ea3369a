# Singletons without voters, on real nodes with a plain supervision tree.
defmodule Tiebeam.Singleton.ClusterTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Holder, Net, Target}
  alias Tiebeam.Singleton

  @cluster BeamMember.cluster()

  defp start(names, options \\ []) do
    Enum.reduce(names, [], fn name, members ->
      member = BeamMember.start(Net.name(name), join: Enum.map(members, & &1.node))
      {:ok, _} = start_tree(member, options)
      members ++ [member]
    end)
  end

  # Starts the application's children that follow the cluster. The child's state is its start
  # time.
  defp start_tree(member, options \\ []) do
    name = {:via, Tiebeam.Registry, {@cluster, "db"}}

    child = %{
      id: :db,
      start: {Agent, :start_link, [:os, :system_time, [:millisecond], [name: name]]}
    }

    options =
      [cluster: @cluster, name: "db", consistency: :eventual, settle: 300, child: child] ++
        options

    children = [{Singleton, options}]

    tree = %{
      id: :tree,
      type: :supervisor,
      start: {Supervisor, :start_link, [children, [strategy: :one_for_one]]}
    }

    Beam.start_child(member, tree)
  end

  defp stop_tree(member), do: Beam.stop_child(member, :tree)

  # Returns the child that a member finds by the singleton's name and by the child's own, or
  # `nil`.
  defp child(member) do
    names = [{:via, Singleton, {@cluster, "db"}}, {:via, Tiebeam.Registry, {@cluster, "db"}}]

    case for(name <- names, do: Beam.on(member, GenServer, :whereis, [name])) do
      [pid, pid] -> pid
      _ -> nil
    end
  end

  # Returns the member on which all `members` find the child, once they agree.
  defp active(members) do
    eventually(fn ->
      with [child] when child != nil <- members |> Enum.map(&child/1) |> Enum.uniq(),
           true <- Enum.all?(members, &(whereis(&1) == {node(child), nil})),
           do: Enum.find(members, &(&1.node == node(child))),
           else: (_ -> nil)
    end)
  end

  defp whereis(member), do: Beam.on(member, Singleton, :owner, [{@cluster, "db"}])

  # Waits until every node is eligible to take over. One that just started or stepped down is not.
  defp ready(members) do
    group = {:tiebeam, :singleton, "db"}

    for member <- members do
      eventually(fn ->
        attributes =
          for {_pid, attributes} <- Beam.on(member, Tiebeam.Group, :lookup, [@cluster, group]),
              do: attributes

        attributes == List.duplicate(%{}, length(members))
      end)
    end
  end

  defp children(members) do
    Enum.count(members, fn member ->
      Beam.on(member, Tiebeam.Group, :local_members, [@cluster, Singleton.children("db")]) != []
    end)
  end

  # Returns a standby node's remaining sleep in milliseconds, or 0 if it is active. After a failed
  # request, this is at most one second.
  defp passive(member) do
    {pid, _policy} = Beam.on(member, Tiebeam.Table.Managers, :get, [@cluster, :singleton, "db"])

    %{slots: slots, reconciler: %{timer: {timer, _due}}} =
      Beam.on(member, :sys, :get_state, [pid])

    if slots == %{}, do: Beam.on(member, :erlang, :read_timer, [timer]) || 0, else: 0
  end

  @tag :full
  test "a singleton moves on step-down, stop and crash" do
    members = start(["a", "b", "c"], cooldown: 2_000)
    one = active(members)
    assert children(members) == 1

    # Otherwise the same node may be the only one that can take over.
    ready(members)
    assert Beam.on(hd(members), Singleton, :step_down, [@cluster, "db"]) == :ok
    two = active(members)
    assert two != one

    stop_tree(two)
    three = active(members)
    assert three != two
    assert {:ok, _} = start_tree(two)
    ready(members)

    others = List.delete(members, three)
    {watcher, :ok} = Beam.on(hd(others), Holder, :start, [Tiebeam, :subscribe, [@cluster]])
    since = :os.system_time(:millisecond)
    Beam.signal(Beam.os_pid(three), :KILL)
    four = active(others)
    started = Beam.on(four, Agent, :get, [child(four), Function, :identity, []])
    lost = three.node

    [known | _] =
      for {time, {:member, :down, %{node: ^lost}}} <-
            Beam.on(hd(others), Holder, :timed_events, [watcher]),
          do: div(time, 1000)

    Support.FailureLog.note(
      "A killed node was known after #{known - since} ms, and its child ran elsewhere after #{started - since} ms; promised: 100"
    )

    assert children(others) == 1
  end

  test "a healed netsplit leaves one active child" do
    [a, b] = members = start(["a", "b"])
    active(members)
    cut([a], [b])
    for member <- members, do: assert(active([member]) == member)
    heal([a], [b])
    kept = active(members)
    eventually(fn -> children(members) == 1 end)
    assert active(members) == kept

    # The restarted cluster server knows the active node.
    server = Beam.on(kept, Process, :whereis, [:tiebeam])
    Beam.on(kept, :erlang, :exit, [server, :kill])
    eventually(fn -> Beam.on(kept, Process, :whereis, [:tiebeam]) not in [nil, server] end)
    assert active(members) == kept

    BeamMember.stop_cluster(kept)
    [other] = members -- [kept]
    assert active([other]) == other
  end

  test "a standby stays idle after leaving" do
    members = start(["a", "b"])
    [standby] = members -- [active(members)]
    ready(members)
    :ok = Beam.on(standby, Tiebeam, :leave, [@cluster])
    eventually(fn -> passive(standby) > 2_000 end)
  end

  test "a singleton fails over when its node leaves" do
    members = start(["a", "b"])
    one = active(members)
    ready(members)
    child = child(one)
    :ok = Beam.on(one, Tiebeam, :leave, [@cluster])

    [other] = members -- [one]
    assert active([other]) == other
    eventually(fn -> not Beam.on(one, Process, :alive?, [child]) and passive(one) > 2_000 end)
  end

  test "leaving during the cooldown keeps a standby idle" do
    members = start(["a", "b"], cooldown: 500)
    one = active(members)
    ready(members)
    assert Beam.on(one, Singleton, :step_down, [@cluster, "db"]) == :ok
    :ok = Beam.on(one, Tiebeam, :leave, [@cluster])
    eventually(fn -> passive(one) > 2_000 end)
  end

  if :rust in Target.kinds() do
    test "a BEAM and a Rust node call each other's singleton" do
      beam = BeamMember.start(Net.name("a"), [])

      options = [
        cluster: @cluster,
        name: "beam",
        consistency: :eventual,
        child: Support.PoolWorker
      ]

      {:ok, _} = Beam.start_child(beam, {Singleton, options})
      rust = Support.RustMember.start(Net.name("r"), join: [beam.node], args: ["--fixture"])
      fixture = &Beam.on(beam, :erpc, :call, [rust.node, :fixture, &1, &2])
      fixture.(:serve_singleton, ["rust"])

      assert Beam.on(beam, Singleton, :call, [{@cluster, "rust"}, :hello, [timeout: 30_000]]) ==
               {:ok, {rust.node, :hello}}

      assert fixture.(:call_singleton, ["beam", :hello]) == {beam.node, :hello}
    end

    test "a singleton fails over between BEAM and Rust" do
      [beam] = start(["a"])
      assert active([beam]) == beam
      rust = Support.RustMember.start(Net.name("r"), join: [beam.node], args: ["--fixture"])
      true = :net_kernel.hidden_connect_node(rust.node)
      standby = :erpc.call(rust.node, :fixture, :stand_by_eventually, ["db", self()], 60_000)
      eventually(fn -> length(BeamMember.alive(beam)) == 2 end)
      assert GenServer.call(standby, :status) == :passive

      node = rust.node
      assert Beam.on(beam, Singleton, :step_down, [@cluster, "db"]) == :ok
      assert_receive {:active, ^node, 0}, 60_000
      eventually(fn -> whereis(beam) == {node, nil} end)

      assert Beam.on(beam, Singleton, :step_down, [@cluster, "db"]) == :ok
      assert_receive {:passive, ^node, :step_down}, 60_000
      assert active([beam]) == beam

      # The Rust node returns to standby after its cooldown.
      Beam.signal(Beam.os_pid(beam), :KILL)
      assert_receive {:active, ^node, 0}, 60_000
    end
  end
end
