defmodule Cluster.Strategy.TiebeamTest do
  use Support.NodeCase

  # Stands in for libcluster's supervisor, which starts a strategy as a worker. It kills the
  # worker immediately, so a graceful shutdown cannot be a matter of speed.
  defmodule Topologies do
    use Supervisor

    @impl true
    def init(topology) do
      Process.put(:"$initial_call", {:supervisor, Cluster.Supervisor, 1})

      start =
        {Cluster.Strategy.Tiebeam, :start_link,
         [[%{topology: topology, connect: nil, config: []}]]}

      Supervisor.init([%{id: topology, start: start, shutdown: :brutal_kill}],
        strategy: :one_for_one
      )
    end
  end

  test "a cluster under libcluster shuts down gracefully" do
    {:ok, supervisor} = Supervisor.start_link(Topologies, __MODULE__)
    first = Process.whereis(__MODULE__)
    eventually(fn -> guarded?(supervisor, first) end)
    :ok = Supervisor.stop(first)
    second = eventually(fn -> with ^first <- Process.whereis(__MODULE__), do: nil end)
    eventually(fn -> guarded?(supervisor, second) end)

    monitor = Process.monitor(second)
    :ok = Supervisor.stop(supervisor)
    assert_receive {:DOWN, ^monitor, :process, ^second, reason}
    assert reason == :shutdown
  end

  defp guarded?(supervisor, cluster) do
    ids = for {id, _pid, _type, _modules} <- Supervisor.which_children(supervisor), do: id
    Enum.sort(ids) == [__MODULE__, {Cluster.Strategy.Tiebeam.Stopper, cluster}]
  end
end
