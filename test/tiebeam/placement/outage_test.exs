# Casts to a ring or a pool whose only participant never takes the work.
defmodule Tiebeam.Placement.OutageTest do
  use Support.NodeCase

  alias Support.RingRecorder
  alias Tiebeam.{Group, Pool, Ring}
  alias Tiebeam.Placement.Manager

  @moduletag :extended

  @cluster MyApp.Cluster

  setup_all do: Support.SingleVoter.start(@cluster)

  defp cast({:ring, name, _options}, n), do: Ring.cast({@cluster, name}, n, n)

  defp cast({:pool, name, options}, n),
    do: Pool.cast({@cluster, name}, {:cast, fn _state -> n end}, Keyword.take(options, [:route]))

  defp join({kind, name, _options}),
    do: :ok = Group.join(@cluster, Manager.group(kind, name), self(), %{partitions: 8})

  defp start({kind, name, options}) do
    options = [cluster: @cluster, name: name, settle: 0] ++ Keyword.delete(options, :route)
    start_supervised!({if(kind == :ring, do: Ring, else: Pool), options}, id: name)
    eventually(fn -> length(Manager.all(@cluster, kind, name)) == 2 end)
    :ok = Group.leave(@cluster, Manager.group(kind, name), self())
  end

  defp waiting_cast(work) do
    task = Task.async(fn -> cast(work, 0) end)
    assert Task.yield(task, 100) == nil
    task
  end

  test "a cast waits once in each outage" do
    child = {Agent, fn -> nil end}

    works = [
      {:ring, "ring", partitions: 8, handler: {RingRecorder, self()}},
      {:pool, "replicas", child: child, replicas: 1},
      {:pool, "spread", child: child},
      {:pool, "leader", child: child, route: :leader}
    ]

    Enum.each(works, &join/1)
    errors = works |> Enum.map(&waiting_cast/1) |> Task.await_many(60_000)
    assert errors == [{:error, :no_owner} | List.duplicate({:error, :no_worker}, 3)]

    for {{kind, name, _options} = work, error} <- Enum.zip(works, errors) do
      # The test would time out if each of these waited.
      for n <- 1..1000, do: assert(cast(work, n) == error)

      start(work)
      eventually(fn -> cast(work, 0) == :ok end)
      stop_supervised!(name)
      eventually(fn -> Manager.all(@cluster, kind, name) == [] end)

      join(work)
      task = waiting_cast(work)
      start(work)
      assert Task.await(task, 60_000) == :ok
    end
  end
end
