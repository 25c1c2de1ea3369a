# The registry on three real nodes in network namespaces, one of them isolated. Run with
# `bin/test partitions`.
defmodule Tiebeam.Registry.PartitionsTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Cluster, Names, Namespaces}
  alias Tiebeam.Registry

  @cluster BeamMember.cluster()
  @moduletag :partitions

  setup do
    hosts = Namespaces.start(3)
    Enum.each(hosts, &Namespaces.start_epmd/1)
    locations = for host <- hosts, do: Cluster.location(host.host, host.wrapper)
    %{hosts: hosts, nodes: Cluster.start([:beam, :beam, :beam], locations: locations)}
  end

  defp register(peer, names), do: Beam.on(peer, Names, :register, [@cluster, names])
  defp view(peer, names), do: Beam.on(peer, Names, :view, [@cluster, names])
  defp count(peer), do: Beam.on(peer, Registry, :count, [@cluster])
  defp events(peer), do: Beam.on(peer, Names, :events, [])

  # One netsplit is too short to detect. In the other, the majority declares the minority dead.
  for {label, detected?} <- ["a brief netsplit": false, "a detected netsplit": true] do
    test "names converge after #{label}",
         %{
           hosts: [host | others] = hosts,
           nodes: [a, b, c] = nodes
         } do
      Namespaces.drop(hosts, [{:cut, [host], others}, {:cut, others, [host]}])
      conflicting = for n <- 1..1_000, do: {:both, n}
      names_a = for n <- 1..200, do: {:ours, n}
      names_b = for n <- 1..200, do: {:theirs, n}
      on_a = register(a, conflicting)
      on_b = register(b, conflicting)
      one_side = register(a, names_a) ++ register(c, names_b)
      for {_name, _pid, reply} <- on_a ++ on_b ++ one_side, do: assert(reply == :ok)
      if unquote(detected?), do: Cluster.await_mesh([b, c])
      assert Namespaces.dropped(hosts) > 0

      Namespaces.drop(hosts, [])
      Cluster.await_mesh(nodes)

      views =
        eventually(
          fn ->
            [view | views] = for node <- nodes, do: view(node, conflicting)
            if nil not in view and Enum.all?(views, &(&1 == view)), do: view
          end,
          120_000
        )

      conflicts = Enum.zip([conflicting, views, on_a, on_b])

      losses =
        for {name, winner, {name, one, :ok}, {name, other, :ok}} <- conflicts do
          assert [loser] = [one, other] -- [winner]
          {loser, {:lost, :default, name, winner}}
        end

      eventually(fn -> length(events(a) ++ events(b)) >= 1_000 end, 120_000)
      assert Enum.sort(events(a) ++ events(b)) == Enum.sort(losses)
      assert events(c) == []

      for node <- nodes do
        pids = for {_name, pid, :ok} <- one_side, do: pid
        eventually(fn -> view(node, names_a ++ names_b) == pids end, 120_000)
        eventually(fn -> count(node) == 1_400 end, 120_000)
      end

      # The names are removed when their processes exit.
      for {loser, _event} <- losses, do: Beam.on(a, :erlang, :exit, [loser, :kill])
      for winner <- views, do: Beam.on(a, :erlang, :exit, [winner, :kill])
      for node <- nodes, do: eventually(fn -> count(node) == 400 end, 120_000)
    end
  end
end
