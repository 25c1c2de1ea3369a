defmodule Support.Netsplit do
  @moduledoc """
  Creates and heals a netsplit by giving the two sides mismatched cookies. Unlike packet loss,
  members detect it immediately.
  """
  import Support.Eventually
  import ExUnit.Assertions

  alias Support.{Beam, BeamMember}

  @doc "Waits until all members see each other."
  def await_joined(members) do
    nodes = members |> Enum.map(& &1.node) |> Enum.sort()
    eventually(fn -> Enum.all?(members, &(BeamMember.alive(&1) == nodes)) end)
  end

  def cut(side, others) do
    for {from, to} <- both_directions(side, others),
        do: Beam.on(from, :erlang, :set_cookie, [to.node, from.node])

    for {from, to} <- both_directions(side, others),
        do: Beam.on(from, :erlang, :disconnect_node, [to.node])

    for {from, to} <- both_directions(side, others) do
      eventually(fn -> BeamMember.status(from, to) == :dead end)
      assert to.node not in Beam.on(from, :erlang, :nodes, [])
    end
  end

  def heal(side, others) do
    for {from, to} <- both_directions(side, others),
        do:
          Beam.on(from, :erlang, :set_cookie, [to.node, Beam.on(from, :erlang, :get_cookie, [])])

    await_joined(side ++ others)
  end

  defp both_directions(side, others),
    do: for(a <- side, b <- others, pair <- [{a, b}, {b, a}], do: pair)
end
