# The table of `Tiebeam.Services.Cache` outlives its writer, which can be killed at any point.
defmodule Tiebeam.ServicesCacheTest do
  use ExUnit.Case

  alias Tiebeam.Services.Cache

  @moduletag :extended

  @cluster __MODULE__.Cluster

  # A restarted server compares the cache with the group table. If the cache were behind the log,
  # watchers would not learn that the logged change has been undone meanwhile.
  test "the cache agrees with the last logged change, wherever its writer is killed" do
    start_supervised!({Tiebeam, name: @cluster})
    key = {:services, "api", self()}

    for reductions <- 1..300 do
      groups = :ets.new(:groups, [:public])
      table = :ets.new(:services, [:public, :ordered_set])
      cache = %{Cache.new(@cluster) | table: table, groups: groups}
      {writer, monitor} = spawn_monitor(fn -> write(cache, key, reductions) end)
      await_change(table)
      Process.exit(writer, :kill)
      assert_receive {:DOWN, ^monitor, :process, ^writer, :killed}

      [head: head] = :ets.lookup(table, :head)
      [{^head, {_scope, _previous, service, _mask}}] = Cache.entries(cache, head..head)

      cached =
        for [service] <- :ets.match(table, {{:service, :_, :_, :_}, :"$1", :_}), do: service

      assert List.first(cached) == service
      Enum.each([groups, table], &:ets.delete/1)
    end
  end

  # A process handles a kill when it is preempted, which `reductions` shifts.
  defp write(cache, key, reductions) do
    :erlang.bump_reductions(reductions)

    Enum.reduce(Stream.cycle([:up, :changed, :down]), cache, fn change, cache ->
      if change == :down,
        do: :ets.delete(cache.groups, key),
        else: :ets.insert(cache.groups, {key, %{tags: [change]}, node()})

      Cache.update(cache, key)
    end)
  end

  defp await_change(table) do
    :erlang.yield()
    :ets.member(table, :head) or await_change(table)
  end
end
