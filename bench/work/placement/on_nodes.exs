# The modules that run on the BEAM nodes. The script's value is their list. `main.rs` handles the
# same requests on a Rust node.

[
  defmodule Bench.Placement.Counter do
    use GenServer

    def start_link(count), do: GenServer.start_link(__MODULE__, count)
    def handoff(count), do: [count]

    @impl true
    def init(count), do: {:ok, count}

    @impl true
    def handle_call(add, _from, count), do: {:reply, count + add, count + add}
  end,
  defmodule Bench.Placement.Echo do
    use Tiebeam.Ring

    @impl true
    def on_own(_partition, _token, _argument), do: {:ok, nil}

    @impl true
    def handle_call(_partition, _key, number, nil), do: {:reply, number, nil}
  end,
  defmodule Bench.Placement.Work do
    alias Bench.Placement.{Counter, Echo}
    alias Tiebeam.{DynamicSupervisor, Pool, Ring, Singleton}

    @cluster Bench.Cluster
    @timeout 120_000

    def boot(nodes) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      :ok = :logger.set_primary_config(:level, :error)
      # Code that loads later would count as memory.
      :ok = :code.ensure_modules_loaded(Application.spec(:tiebeam, :modules))
      options = [name: @cluster, voters: nodes, join: nodes, data_dir: :memory]
      start_child(Tiebeam.child_spec(options))
    end

    def handle(:await_cluster),
      do: with({:ok, _} <- Tiebeam.KV.put(@cluster, "ready", true, timeout: @timeout), do: :ok)

    def handle(:memory) do
      Enum.each(Process.list(), &:erlang.garbage_collect/1)
      :erlang.memory(:total)
    end

    def handle({:start, work}) do
      arguments = [children(work), [strategy: :one_for_one, name: __MODULE__]]

      start_child(%{
        id: __MODULE__,
        start: {Supervisor, :start_link, arguments},
        type: :supervisor
      })
    end

    def handle({:populate, {:server, count}}) do
      for _ <- 1..count do
        {:ok, pid} = GenServer.start(Counter, 0)
        1 = GenServer.call(pid, 1)
      end

      :ok
    end

    def handle({:populate, {:child, count}}) do
      for id <- 1..count do
        child = Supervisor.child_spec({Counter, 0}, id: id)
        {:ok, _} = DynamicSupervisor.start_child({@cluster, 0}, child, @timeout)
      end

      :ok
    end

    def handle({:populate, _work}), do: :ok
    def handle({:call_all, {:server, _count}}), do: :ok

    def handle({:call_all, {kind, count}}),
      do: Enum.each(1..count, &({:ok, _reply} = call(kind, &1)))

    def handle(:stop), do: :supervisor.terminate_child(:kernel_safe_sup, __MODULE__)

    defp children({:server, _count}), do: []
    defp children({:child, _count}), do: [{DynamicSupervisor, cluster: @cluster, name: 0}]

    defp children({:partition, count}),
      do: [{Ring, cluster: @cluster, name: 0, partitions: count, handler: Echo}]

    defp children({kind, count}) do
      {module, options} = options(kind)
      for name <- 1..count, do: {module, [cluster: @cluster, name: name] ++ options}
    end

    defp options(:singleton), do: {Singleton, child: {Counter, 0}}
    defp options(:eventual), do: {Singleton, child: {Counter, 0}, consistency: :eventual}
    defp options(:ring), do: {Ring, partitions: 3, handler: Echo}
    defp options(:pool), do: {Pool, replicas: 2, child: {Counter, 0}}

    defp call(:child, id), do: DynamicSupervisor.call({@cluster, 0}, id, 1, @timeout)
    defp call(:partition, key), do: Ring.call({@cluster, 0}, key, 1, @timeout)
    defp call(:ring, name), do: Ring.call({@cluster, name}, name, 1, @timeout)
    defp call(:pool, name), do: Pool.call({@cluster, name}, 1, @timeout)
    defp call(_singleton, name), do: Singleton.call({@cluster, name}, 1, @timeout)

    defp start_child(child) do
      {:ok, _pid} = :supervisor.start_child(:kernel_safe_sup, child)
      :ok
    end
  end
]
