# The order of a node's joins, leaves and their events.
defmodule Tiebeam.Registry.JoinTest do
  use ExUnit.Case

  alias Tiebeam.{GlobalRegistry, Group, Registry, Services}

  @moduletag :extended

  @cluster Tiebeam.Registry.JoinTest.Cluster

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    :ok
  end

  # The process is not linked, because tests kill it.
  defp idle do
    pid = spawn(Process, :sleep, [:infinity])
    on_exit(fn -> Process.exit(pid, :kill) end)
    pid
  end

  defp kill(pid) do
    monitor = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^monitor, :process, ^pid, _reason}, 5_000
    pid
  end

  test "a caller's joins, updates and leaves keep their order" do
    :ok = Registry.subscribe(@cluster, name: "g")
    pid = self()

    for n <- 1..500, group <- ["g", "unwatched"] do
      assert Group.join(@cluster, group, pid, n) == :ok
      assert Group.join(@cluster, group, pid, -n) == :ok
      assert Group.lookup(@cluster, group) == [{pid, -n}]
      assert Group.leave(@cluster, group, pid) == :ok
      assert Group.members(@cluster, group) == []
    end

    for n <- 1..500, {kind, detail} <- [joined: n, rejoined: -n, left: :unregistered] do
      assert_receive {:tiebeam, @cluster, event}, 5_000
      assert event == {kind, :default, "g", pid, detail}
    end
  end

  test "every join is answered while the number of concurrent callers changes" do
    for callers <- [1, 16, 2, 200, 1, 64, 63, 1] do
      join = fn caller ->
        Enum.uniq(for n <- 1..5, do: Group.join(@cluster, {caller, n}, self()))
      end

      replies = Task.async_stream(1..callers, join, max_concurrency: callers, timeout: 30_000)
      assert Enum.uniq(replies) == [ok: [:ok]]
    end
  end

  test "a batch expects equally fast callers, but none that is slower than another" do
    {:ok, request} = Registry.Writes.Request.new(:join, :default, "g", self())

    expected = fn batches ->
      Enum.reduce(batches, %Registry.Writes.Burst{}, fn callers, burst ->
        messages = for caller <- callers, do: {:"$gen_call", {caller, make_ref()}, request}
        Registry.Writes.Burst.finish(%{burst | timer: make_ref()}, messages)
      end).expected
    end

    [fast, slow | _] = callers = for _ <- 1..16, do: idle()
    assert expected.(List.duplicate(callers, 10)) == 16
    assert expected.([[fast], [fast], [fast, slow]]) == 1

    assert expected.([
             [fast],
             [fast] | for(other <- tl(callers), batch <- [[fast], [fast, other]], do: batch)
           ]) == 1

    assert expected.(Enum.chunk_every(callers, 1)) == 1
  end

  test "a join is indexed on return where a registry or a watch follows its scope" do
    start_supervised!({GlobalRegistry, name: Topics, cluster: @cluster, keys: :duplicate})
    {:ok, watch, []} = Services.watch(@cluster, scope: :apis)

    for n <- 1..100, pid = idle() do
      :ok = Group.join(@cluster, n, pid, nil, scope: Topics)
      assert GlobalRegistry.keys(Topics, pid) == [n]
      :ok = Services.register(@cluster, n, pid: pid, scope: :apis)
      kill(pid)
      assert_receive {:tiebeam, @cluster, {:service, ^watch, :up, %{pid: ^pid}}}, 5_000
    end
  end
end
