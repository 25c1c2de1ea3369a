defmodule Support.ProductionTree do
  @moduledoc "A typical production supervision tree, for nodes without peers."

  alias Tiebeam.{DynamicSupervisor, KV, Leader, Lock, Pool, Ring, Singleton}

  @doc "Starts the tree, queries its children immediately, and returns the results."
  def start(cluster, options) do
    children =
      [
        {Tiebeam, [name: cluster] ++ options},
        {Pool, cluster: cluster, name: "pool", replicas: 1, child: {Agent, fn -> :pool end}}
      ] ++
        for promise <- [:strong, :eventual],
            child <- [
              {Singleton,
               cluster: cluster, name: promise, consistency: promise, child: {Agent, &slow_init/0}},
              {DynamicSupervisor, cluster: cluster, name: promise, consistency: promise}
            ],
            do: child

    {:ok, tree} = Supervisor.start_link(children, strategy: :rest_for_one)
    Process.unlink(tree)

    %{
      leader?: match?({:ok, _term}, Leader.leader?(cluster)),
      singletons:
        for(
          name <- [:strong, :eventual],
          GenServer.whereis({:via, Singleton, {cluster, name}}),
          do: name
        ),
      supervisors:
        for(name <- [:strong, :eventual], length(Ring.owned({cluster, name})) == 256, do: name)
    }
  end

  defp slow_init, do: Process.sleep(20)

  @doc "Returns the results of requests that need the Raft group."
  def requests(cluster) do
    child = %{id: 1, start: {Agent, :start_link, [Map, :new, []]}}
    day = 86_400_000

    [
      KV.put(cluster, "key", 1, timeout: day),
      KV.get(cluster, "key", timeout: day),
      Lock.acquire(cluster, "lock", timeout: day),
      Leader.await(cluster, :infinity),
      Singleton.call({cluster, :strong}, {:get, & &1}, timeout: day),
      Pool.call({cluster, "pool"}, {:get, & &1}, timeout: day),
      DynamicSupervisor.start_child({cluster, :strong}, child, day)
    ]
  end
end
