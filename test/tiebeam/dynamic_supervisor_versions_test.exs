# The versioned child list that nodes merge under `promise: :eventual`.
defmodule Tiebeam.DynamicSupervisorVersionsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.DynamicSupervisor.Versions

  @ids [:a, :b, :c]

  # Each clause changes a list independently. Time is frozen, as another node's clock might be.
  defp change(versions, :start, id), do: [Versions.begin(versions, 0, id, {%{id: id}, nil}, 0)]

  defp change(versions, :hand_over, id),
    do: Versions.change(versions, 0, id, &(&1 && put_elem(&1, 1, [id])))

  defp change(versions, :give_up, id), do: Versions.change(versions, 0, id, fn _value -> nil end)

  defp change(versions, :terminate, id),
    do: Versions.change(versions, 0, id, fn _value -> nil end, :ended)

  defp merge(versions, entries), do: versions |> Versions.merge(0, entries) |> elem(1)

  test "nodes that hear of all changes in any order have the same children, and none that ended" do
    seed = {:rand.uniform(1_000_000), 0, 0}
    :rand.seed(:exsss, seed)

    for _ <- 1..300 do
      # Three nodes change their own lists, and receive only some of each other's changes.
      {lists, entries} =
        for _ <- 1..30, reduce: {List.duplicate(%Versions{}, 3), []} do
          {lists, entries} ->
            {at, id} = {Enum.random(0..2), Enum.random(@ids)}

            made =
              lists
              |> Enum.at(at)
              |> change(Enum.random([:start, :hand_over, :give_up, :terminate]), id)

            # One node creates all entries here, so tag each with the simulated node.
            made = for {id, {born, turn, _node}, value} <- made, do: {id, {born, turn, at}, value}
            heard = Enum.take_random(entries, 2)
            {List.update_at(lists, at, &merge(&1, made ++ heard)), made ++ entries}
        end

      [one | others] = for list <- lists, do: merge(list, Enum.shuffle(entries))
      children = one |> Versions.all() |> Enum.sort()

      for other <- others do
        assert {seed, Enum.sort(Versions.all(other))} == {seed, children}
        assert {seed, Versions.digests(other)} == {seed, Versions.digests(one)}
      end

      ended = for {id, {born, :ended, _node}, nil} <- entries, do: {id, born}

      assert {seed,
              for({id, {born, _turn, _node}, _value} <- children, {id, born} in ended, do: id)} ==
               {seed, []}

      assert {seed, one.size} == {seed, length(children)}
    end
  end
end
