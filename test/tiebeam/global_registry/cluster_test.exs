# `Tiebeam.GlobalRegistry` and names of every kind, on several real nodes.
defmodule Tiebeam.GlobalRegistry.ClusterTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Caller, Keys, Net, RustMember}
  alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, Registry, Ring}

  @cluster BeamMember.cluster()

  # Returns a process on a new node, which is also the listener of the registry `Names`.
  defp start(options \\ []) do
    caller = "b" |> Net.name() |> BeamMember.start(options) |> Caller.start()
    Beam.on(caller, Process, :register, [caller.pid, Listener])

    for options <- [
          [name: Names, keys: :unique, listeners: [Listener]],
          [name: Topics, keys: :duplicate]
        ],
        do:
          {:ok, _pid} = Beam.start_child(caller, {GlobalRegistry, [cluster: @cluster] ++ options})

    caller
  end

  defp on(caller, function, arguments),
    do: Caller.run(caller, GlobalRegistry, function, arguments)

  defp same?(left, right), do: Enum.frequencies(left) === Enum.frequencies(right)

  test "BEAM and Rust nodes agree on all key types" do
    a = start()
    b = start(join: [a.node])
    rust = RustMember.start(Net.name("r"), join: [a.node])
    call_rust = &Beam.on(a, GenServer, :call, [{:tiebeam, rust.node}, &1])
    keys = Keys.all()

    for key <- keys do
      assert {:ok, _owner} = on(a, :register, [Names, key, key])

      for {caller, value} <- [{a, 1}, {a, 2}, {b, 3}],
          do: {:ok, _owner} = on(caller, :register, [Topics, key, value])
    end

    eventually(fn ->
      on(b, :count, [Names]) == length(keys) and on(b, :count, [Topics]) == 3 * length(keys)
    end)

    assert same?(on(b, :keys, [Names, a.pid]), keys)
    assert same?(on(b, :keys, [Topics, a.pid]), keys ++ keys)
    assert same?(Caller.messages(b), for(key <- keys, do: {:register, Names, key, a.pid, key}))
    assert on(b, :register, [Names, %{a: 1}, nil]) == {:error, {:already_registered, a.pid}}
    assert on(b, :unregister, [Names, %{a: 1}]) == :ok
    assert on(b, :update_value, [Names, %{a: 1}, &List.wrap/1]) == :error

    for key <- keys do
      assert on(b, :lookup, [Names, key]) === [{a.pid, key}]
      assert same?(on(b, :lookup, [Topics, key]), [{a.pid, 1}, {a.pid, 2}, {b.pid, 3}])
      eventually(fn -> call_rust.({:lookup, Names, key}) === {a.pid, key} end)
      eventually(fn -> same?(call_rust.({:members, Topics, key}), [a.pid, b.pid]) end)
    end

    # A process on the Rust node registers the same names in another scope. The BEAM finds them.
    process = Beam.on(a, :erpc, :call, [rust.node, :erlang, :whereis, [:tiebeam]])
    for key <- keys, do: assert(call_rust.({:register, :rust, key, process}) == :ok)
    eventually(fn -> same?(Beam.on(b, Registry, :names, [@cluster, [scope: :rust]]), keys) end)

    # Metadata outlives the node that put it. Its entries do not.
    for {key, value} <- [kept: 1, deleted: 2], do: :ok = on(a, :put_meta, [Names, key, value])
    eventually(fn -> on(b, :meta, [Names, :deleted]) == {:ok, 2} end)
    :ok = on(b, :delete_meta, [Names, :deleted])
    eventually(fn -> on(a, :meta, [Names, :deleted]) == :error end)

    eventually(fn ->
      length(Beam.on(b, Group, :groups, [@cluster, [scope: :tiebeam_meta]])) == 1
    end)

    BeamMember.kill(a)
    eventually(fn -> on(b, :count, [Names]) == 0 and on(b, :count, [Topics]) == length(keys) end)
    assert on(b, :keys, [Topics, a.pid]) == []
    assert {:unregister, Names, 1.0, a.pid} in Caller.messages(b)

    c = start(join: [b.node])
    eventually(fn -> on(c, :meta, [Names, :kept]) == {:ok, 1} end)
    assert on(c, :meta, [Names, :deleted]) == :error
  end

  @tag :full
  test "the older registration wins after a netsplit" do
    a = start()
    b = start(join: [a.node])
    await_joined([a, b])
    cut([a], [b])
    {:ok, _owner} = on(a, :register, [Names, :key, :older])

    {:ok, loser} =
      Beam.on(b, Agent, :start, [
        Map,
        :new,
        [],
        [name: {:via, GlobalRegistry, {Names, :key, :younger}}]
      ])

    heal([a], [b])

    eventually(fn -> not Beam.on(b, Process, :alive?, [loser]) end)
    eventually(fn -> on(b, :lookup, [Names, :key]) == [{a.pid, :older}] end)
    assert {on(b, :count, [Names]), on(b, :keys, [Names, a.pid])} == {1, [:key]}

    assert Caller.messages(b) == [
             {:register, Names, :key, loser, :younger},
             {:unregister, Names, :key, loser},
             {:register, Names, :key, a.pid, :older}
           ]
  end

  @tag :full
  test "metadata that was deleted during a netsplit stays deleted" do
    a = start()
    b = start(join: [a.node])
    :ok = on(a, :put_meta, [Names, "key", 1])
    eventually(fn -> on(b, :meta, [Names, "key"]) == {:ok, 1} end)
    cut([a], [b])
    :ok = on(a, :delete_meta, [Names, "key"])

    # More than both generations of tombstones.
    for key <- 1..2_500 do
      :ok = on(a, :put_meta, [Names, key, 1])
      :ok = on(a, :delete_meta, [Names, key])
    end

    heal([a], [b])

    for node <- [b, a] do
      eventually(fn ->
        Beam.on(node, Group, :groups, [@cluster, [scope: :tiebeam_meta]]) == []
      end)

      assert on(node, :meta, [Names, "key"]) == :error
    end
  end

  @tag :full
  test "a restarted cluster republishes its uncontested keys" do
    a = start()
    b = start(join: [a.node])
    {:ok, _owner} = on(b, :register, [Names, :kept, 1])
    name = {:via, GlobalRegistry, {Names, :taken}}
    {:ok, loser} = Beam.on(b, Agent, :start, [Map, :new, [], [name: name]])
    eventually(fn -> on(a, :count, [Names]) == 2 end)
    BeamMember.stop_cluster(b)
    eventually(fn -> on(a, :count, [Names]) == 0 end)
    {:ok, _owner} = on(a, :register, [Names, :taken, 2])
    :ok = on(b, :put_meta, [Names, :offline, 3])
    {:ok, _pid} = BeamMember.start_tiebeam(b, join: [a.node])

    eventually(fn -> on(a, :lookup, [Names, :kept]) == [{b.pid, 1}] end)
    eventually(fn -> on(a, :meta, [Names, :offline]) == {:ok, 3} end)
    eventually(fn -> on(b, :lookup, [Names, :taken]) == [{a.pid, 2}] end)
    eventually(fn -> not Beam.on(b, Process, :alive?, [loser]) end)
  end

  @tag :full
  test "Rust rings and supervisors accept all key types" do
    name = Net.name("b")
    a = name |> BeamMember.start(voters: [name]) |> Caller.start()

    rust =
      RustMember.start(Net.name("r"), join: [a.node], args: ["--voters", "#{name}", "--fixture"])

    eventually(fn -> rust.node in BeamMember.alive(a) end)
    Beam.on(a, :erpc, :call, [rust.node, :fixture, :take_part, [%{ring: 1.5}, 16, a.pid]])
    Beam.on(a, :erpc, :call, [rust.node, :fixture, :run_children, [%{children: 1.5}]])
    supervisor = {@cluster, %{children: 1.5}}
    keys = Keys.all()

    for key <- keys do
      # The Rust node rejects a key that it hashes to another partition.
      assert Beam.on(a, Ring, :call, [{@cluster, %{ring: 1.5}}, key, :hello, 60_000]) ==
               {:ok, {rust.node, :hello}}

      child = %{id: key, start: {:factory, "worker", nil}}
      assert {:ok, pid} = Beam.on(a, DynamicSupervisor, :start_child, [supervisor, child])
      eventually(fn -> Beam.on(a, DynamicSupervisor, :whereis, [supervisor, key]) == pid end)
    end

    assert same?(
             Enum.map(Beam.on(a, DynamicSupervisor, :children, [supervisor]), &elem(&1, 0)),
             keys
           )
  end
end
