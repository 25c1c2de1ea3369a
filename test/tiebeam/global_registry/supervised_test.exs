# Supervised children with names in a `Tiebeam.GlobalRegistry` that stops.
defmodule Tiebeam.GlobalRegistry.SupervisedTest do
  use ExUnit.Case

  import Support.Eventually
  import Support.Monitor

  alias Tiebeam.{DynamicSupervisor, GlobalRegistry}

  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @registry {GlobalRegistry, keys: :unique, name: Rooms, cluster: @cluster}

  defmodule Room do
    @behaviour DynamicSupervisor
    def via(id), do: {:via, GlobalRegistry, {Rooms, id}}
    def start_link(id, count), do: Agent.start_link(fn -> {id, count} end, name: via(id))
    def handoff({id, count}), do: [id, count]
  end

  defp room(id), do: %{id: id, restart: :transient, start: {Room, :start_link, [id, 0]}}

  for promise <- [:strong, :eventual] do
    test "#{promise} transient children keep state across registry restarts" do
      start_supervised!({Tiebeam, name: @cluster, expect: 1})

      start_supervised!(
        {DynamicSupervisor, cluster: @cluster, name: "s", consistency: unquote(promise)}
      )

      start_supervised!(@registry)
      tree = {Supervisor, :start_link, [[room(2)], [strategy: :one_for_one]]}

      for child <- [room(1), %{id: 2, restart: :transient, type: :supervisor, start: tree}],
          do: {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "s"}, child, 30_000)

      Agent.update(Room.via(1), fn {id, 0} -> {id, 7} end)
      {:ok, unsupervised} = Agent.start(fn -> nil end, name: Room.via(3))
      monitor_alive(unsupervised)

      stop_supervised!(Rooms)
      assert_receive {:DOWN, _monitor, :process, ^unsupervised, :shutdown}
      start_supervised!(@registry)
      eventually(fn -> GenServer.whereis(Room.via(1)) && GenServer.whereis(Room.via(2)) end)
      assert Agent.get(Room.via(1), & &1) == {1, 7}
    end
  end
end
