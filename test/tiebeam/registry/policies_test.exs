# A process has a conflict policy only while it holds the name or stands by for it.
defmodule Tiebeam.Registry.PoliciesTest do
  use Support.NodeCase

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Names, Net}
  alias Tiebeam.{Codec, Registry, Table}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments])

  defp register(peer, name, options) do
    [{^name, pid, reply}] = on(peer, Names, :register, [[name], options])
    {pid, reply}
  end

  defp rows(peer) do
    # The server stores a claim's policy after the caller has continued.
    on(peer, Registry, :count, [])

    for row <- Beam.on(peer, :ets, :tab2list, [on(peer, Table, :members_of, [])]),
        key = elem(row, 0),
        is_tuple(key) and elem(key, 0) in [:choice, :standby],
        do: row
  end

  defp start_pair do
    a = BeamMember.start(Net.name("a"))
    b = BeamMember.start(Net.name("b"), join: [a.node])
    await_joined([a, b])
    [a, b]
  end

  test "a refusal adds no policy, and keeps the existing ones" do
    a = BeamMember.start(Net.name("a"))
    {holder, :ok} = register(a, :taken, [])
    {pid, :ok} = register(a, :own, on_conflict: :exit)
    assert [_own] = before = rows(a)

    for options <- [[on_conflict: :exit], [on_conflict: :standby], [resolve: {Names, :neither}]] do
      assert on(a, Registry, :register, [:taken, pid, nil, options]) == {:error, {:taken, holder}}
      assert on(a, Registry, :register, [:own, holder, nil, options]) == {:error, {:taken, pid}}
    end

    assert on(a, Registry, :unregister, [:own, [pid: holder]]) == {:error, {:taken, pid}}
    assert rows(a) == before

    :ok = on(a, Registry, :register, [:own, pid, nil, [on_conflict: :notify]])
    assert rows(a) == []
  end

  test "a standby keeps its policy until it is cancelled or exits" do
    [a, b] = start_pair()
    {holder, :ok} = register(a, :db, [])
    eventually(fn -> on(b, Registry, :whereis, [:db]) == holder end)

    for cancel <- [
          fn _pid -> :ok = on(b, Registry, :unregister, [:db]) end,
          &(:ok = on(b, Registry, :unregister, [:db, [pid: &1]])),
          &Beam.on(b, Process, :exit, [&1, :kill])
        ] do
      {pid, :ok} = register(b, :db, on_conflict: :standby)
      assert [_policy, _standby] = before = rows(b)

      {:error, {:taken, _holder}} =
        on(b, Registry, :register, [:db, pid, nil, [on_conflict: :exit]])

      assert rows(b) == before
      cancel.(pid)
      eventually(fn -> rows(b) == [] end)
    end

    {pid, :ok} = register(b, :db, on_conflict: :standby)
    Beam.on(a, Process, :exit, [holder, :kill])

    eventually(fn ->
      match?([{{:choice, ^pid, :default, :db}, :standby, nil, _meta}], rows(b))
    end)
  end

  test "a standby that exits in the turn in which it loses leaves no row" do
    start_supervised!({Tiebeam, name: @cluster})
    {pid, monitor} = spawn_monitor(fn -> :ok end)
    assert_receive {:DOWN, ^monitor, :process, ^pid, :normal}
    [name, loser, winner] = Enum.map([:db, pid, self()], &Codec.encode/1)
    lost = {:lost, {:default, name}, loser, winner, :standby, false}
    :sys.replace_state(:tiebeam, &%{&1 | names: Registry.Driver.perform(lost, &1.names)})
    assert Registry.Conflicts.Policies.standby(Table.members_of(@cluster), {:default, :db}) == nil
  end

  test "the loser of a conflict keeps no policy" do
    [a, b] = members = start_pair()
    cut([a], [b])
    for peer <- members, do: {_pid, :ok} = register(peer, :db, resolve: {Names, :last_node})
    heal([a], [b])
    eventually(fn -> match?([[], [_winner]], Enum.map(members, &rows/1)) end)
  end
end
