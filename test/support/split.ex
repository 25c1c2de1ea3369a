defmodule Support.Split do
  @moduledoc """
  Creates and heals a netsplit by giving the two sides mismatched cookies. Unlike packet loss,
  members detect it immediately.
  """
  import Support.Eventually
  import ExUnit.Assertions

  alias Support.{Beam, BeamMember}

  @doc "Waits until all members see each other."
  def joined(members) do
    nodes = members |> Enum.map(& &1.node) |> Enum.sort()
    eventually(fn -> Enum.all?(members, &(BeamMember.alive(&1) == nodes)) end)
  end

  def cut(ones, others) do
    for {from, to} <- both_ways(ones, others),
        do: Beam.on(from, :erlang, :set_cookie, [to.node, from.node])

    for {from, to} <- both_ways(ones, others),
        do: Beam.on(from, :erlang, :disconnect_node, [to.node])

    for {from, to} <- both_ways(ones, others) do
      eventually(fn -> BeamMember.status(from, to) == :dead end)
      assert to.node not in Beam.on(from, :erlang, :nodes, [])
    end
  end

  def heal(ones, others) do
    for {from, to} <- both_ways(ones, others),
        do:
          Beam.on(from, :erlang, :set_cookie, [to.node, Beam.on(from, :erlang, :get_cookie, [])])

    joined(ones ++ others)
  end

  defp both_ways(ones, others),
    do: for(a <- ones, b <- others, pair <- [{a, b}, {b, a}], do: pair)
end
