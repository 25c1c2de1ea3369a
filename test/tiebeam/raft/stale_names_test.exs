# Subscribers of strong names, across a crash of the cluster's server.
defmodule Tiebeam.Raft.StaleNamesTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Net}
  alias Tiebeam.{KV, Leader, Registry}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, arguments, 60_000)

  defp register(peer, name) do
    pid = on(peer, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    arguments = [@cluster, name, pid, nil, [scope: :strong]]
    eventually(fn -> on(peer, Registry, :register, arguments) == :ok end)
    pid
  end

  defp events(name) do
    receive do
      {:tiebeam, @cluster, {event, :strong, ^name, pid, _detail}} -> [{event, pid} | events(name)]
    after
      0 -> []
    end
  end

  test "a subscriber learns of the releases that a Raft snapshot hides" do
    name = Net.name("voter")
    options = [voters: [name], session_ttl: 60_000]
    voter = BeamMember.start(name, options)
    start_supervised!({Tiebeam, [name: @cluster, join: [name]] ++ options})
    :ok = Registry.subscribe(@cluster, scope: :strong)
    eventually(fn -> Leader.leader(@cluster) != :none end)

    [kept, freed, replaced] = for name <- ~w(kept freed replaced), do: register(voter, name)
    for _ <- 1..3, do: assert_receive({:tiebeam, @cluster, {:registered, :strong, _, _, _}})

    :sys.suspend(:tiebeam)
    for pid <- [freed, replaced], do: on(voter, Process, :exit, [pid, :kill])
    successor = register(voter, "replaced")
    ballast = :binary.copy("x", 100_000)
    for _ <- 1..50, do: {:ok, _revision} = on(voter, KV, :put, [@cluster, "ballast", ballast])
    Process.exit(Process.whereis(:tiebeam), :kill)

    assert_receive {:tiebeam, @cluster, {:unregistered, :strong, "freed", ^freed, :freed}}, 30_000
    assert events("replaced") == [unregistered: replaced, registered: successor]
    refute {:unregistered, kept} in events("kept")
    assert Registry.whereis(@cluster, "kept", scope: :strong) == kept
  end
end
