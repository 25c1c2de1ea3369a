defmodule Tiebeam.Native.PidSetTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Native

  # `mix test --seed` replays a run.
  test "random changes give the results of a MapSet" do
    pids = for _ <- 1..50, do: spawn(fn -> :ok end)
    set = Native.pid_set_new()

    for _ <- 1..500, reduce: MapSet.new() do
      model ->
        [added, deleted] = for _ <- 1..2, do: for(_ <- 0..Enum.random(0..9), do: copy(pids))
        assert Native.pid_set_insert(set, added) == Enum.uniq(added) -- Enum.to_list(model)
        assert Native.pid_set_delete(set, deleted) == :ok

        model = model |> MapSet.union(MapSet.new(added)) |> MapSet.difference(MapSet.new(deleted))
        assert Enum.sort(Native.pid_set_list(set)) == Enum.sort(model)
        model
    end
  end

  test "each pid is new to exactly one of several processes" do
    pids = for _ <- 1..2_000, do: spawn(fn -> :ok end)
    set = Native.pid_set_new()
    insert = fn -> Enum.flat_map(Enum.shuffle(pids), &Native.pid_set_insert(set, [&1])) end

    new = 1..4 |> Enum.map(fn _ -> Task.async(insert) end) |> Task.await_many(:infinity)
    assert Enum.sort(Enum.concat(new)) == Enum.sort(pids)
  end

  test "a pid from an earlier run of this node is always new, and is not stored" do
    name = Atom.to_string(node())
    creation = :erlang.system_info(:creation) - 1
    node = <<119, byte_size(name), name::binary>>
    earlier = :erlang.binary_to_term(<<131, 88, node::binary, 1::32, 0::32, creation::32>>)
    set = Native.pid_set_new()

    assert Native.pid_set_insert(set, [earlier, self()]) == [earlier, self()]
    assert Native.pid_set_insert(set, [earlier, self()]) == [earlier]
    assert Native.pid_set_delete(set, [earlier]) == :ok
    assert Native.pid_set_list(set) == [self()]
  end

  # The registry gets most pids by decoding them.
  defp copy(pids),
    do: pids |> Enum.random() |> :erlang.term_to_binary() |> :erlang.binary_to_term()
end
