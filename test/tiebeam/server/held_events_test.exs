defmodule Tiebeam.Server.HeldEventsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Server.HeldEvents

  @down {:member, :down, %{node: :a@h}}
  @up {:member, :up, %{node: :a@h}}

  setup do
    Tiebeam.Table.new(__MODULE__, :no_server)
    {[], held} = HeldEvents.set_purging(HeldEvents.new(__MODULE__), true)
    %{held: held}
  end

  defp add(held, events), do: Enum.flat_map_reduce(events, held, &HeldEvents.add(&2, &1))

  test "a purge holds a departure and all later events", %{held: held} do
    for departure <- [@down, put_elem(@down, 1, :left)] do
      assert {[@up], held} = add(held, [@up, departure, {:health, 2}, @up])
      assert {[^departure, {:health, 2}, @up], held} = HeldEvents.set_purging(held, false)
      assert {[^departure], _held} = add(held, [departure])
    end
  end

  test "the next server sends the held events first", %{held: held} do
    assert {[], _held} = add(held, [@down])
    assert {[], held} = add(HeldEvents.new(__MODULE__), [@up])
    assert {[@down, @up], _held} = HeldEvents.set_purging(held, false)
  end

  test "a full queue is released in order", %{held: held} do
    events = [@down | for(n <- 1..4_095, do: {:stalled, n})]
    assert {[], held} = add(held, events)
    assert {released, held} = add(held, [@up])
    assert released == events ++ [@up]
    assert {[], _held} = HeldEvents.set_purging(held, false)
  end
end
