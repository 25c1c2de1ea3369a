defmodule Support.Overload do
  @moduledoc """
  Exclusive work of every kind, for a node that loses its lease behind a long run queue. Each
  process notes the time of its latest callback, which needs neither a disk nor another process.
  """

  alias Support.Crowd
  alias Tiebeam.{DynamicSupervisor, Pool, Registry, Ring, Singleton, Table}

  defmodule Worker do
    @moduledoc false
    use GenServer

    def start_link(name), do: GenServer.start_link(__MODULE__, name)

    def tick(name) do
      Process.send_after(self(), :tick, 50)
      note(name)
    end

    def note(name) do
      :ets.insert(Support.Overload, {name, Tiebeam.Native.now()})
      name
    end

    @impl true
    def init(:idle), do: {:ok, :idle}
    def init(:timeout), do: {:ok, :timeout, 0}

    def init(:port) do
      :persistent_term.put(__MODULE__, Port.open({:spawn, "cat"}, []))
      Process.flag(:trap_exit, true)
      {:ok, note(:port)}
    end

    # Each helper notes the time continuously, from when the lease is no longer renewed.
    def init(:helpers) do
      compute = fn -> receive do: (:go -> Stream.run(Stream.iterate(:helpers, &note/1))) end
      :persistent_term.put({__MODULE__, :helpers}, for(_ <- 1..300, do: spawn_link(compute)))
      {:ok, note(:helpers)}
    end

    def init(name), do: {:ok, tick(name)}

    @impl true
    def handle_info(:tick, name), do: {:noreply, tick(name)}
    def handle_info(:timeout, name), do: {:noreply, note(name), 0}

    @impl true
    def terminate(_reason, name), do: note(name)
  end

  defmodule Partition do
    @moduledoc false
    use Ring

    @impl true
    def on_own(partition, _token, _argument), do: {:ok, Worker.tick({:partition, partition})}

    @impl true
    def handle_call(_partition, _key, request, name), do: {:reply, request, name}

    @impl true
    def handle_info(_partition, :tick, name), do: {:noreply, Worker.tick(name)}
  end

  @doc """
  Starts the work on a lone voter, fills the run queue, and stalls the cluster's server. Returns
  what still ran when the session could have expired, and whether an idle child has survived.
  """
  def run(cluster) do
    Crowd.load_modules()
    :ets.new(__MODULE__, [:named_table, :public])
    idle = start_work(cluster)
    token = Registry.token(cluster, "name")
    Crowd.start([:run_queue])

    :sys.suspend(:tiebeam, :infinity)
    for helper <- :persistent_term.get({Worker, :helpers}), do: send(helper, :go)
    expiry = Table.Raft.covered_until(cluster, token) + Table.Config.session_ttl(cluster) * 250
    Process.sleep(max(div(expiry - Tiebeam.Native.now(), 1000), 0))
    open = if Port.info(:persistent_term.get(Worker)), do: [:program], else: []

    # Whatever is runnable has its turn before the crowd has exited.
    Agent.stop(Crowd, :shutdown)
    late = for {name, time} <- :ets.tab2list(__MODULE__), time > expiry, do: name
    {open ++ late, Process.alive?(idle)}
  end

  defp start_work(cluster) do
    options = &[cluster: cluster, name: &1, settle: 0]
    tree = &%{id: 1, start: {Supervisor, :start_link, [[&1], [strategy: :one_for_one]]}}

    singletons = [
      tree.(tree.({Worker, :tree})) | Enum.map([:one, :port, :timeout, :helpers], &{Worker, &1})
    ]

    children =
      Enum.with_index(singletons, &{Singleton, [child: &1] ++ options.(&2)}) ++
        [
          Crowd,
          {Pool, [child: {Worker, :replica}, replicas: 1] ++ options.("pool")},
          {Ring, [handler: Partition, partitions: 4] ++ options.("ring")},
          {DynamicSupervisor, options.("children")}
        ]

    {:ok, _pid} = Supervisor.start_link(children, strategy: :one_for_one)

    [_child, idle] =
      for id <- [:child, :idle] do
        spec = Supervisor.child_spec({Worker, id}, id: id)
        {:ok, pid} = DynamicSupervisor.start_child({cluster, "children"}, spec, 30_000)
        pid
      end

    {:ok, named} = GenServer.start(Worker, :name)

    for {name, pid} <- [{"name", named}, {"idle", idle}],
        do: :ok = Registry.register(cluster, name, pid, nil, scope: :strong, on_conflict: :exit)

    Support.Eventually.eventually(fn -> :ets.info(__MODULE__, :size) == 12 end)
    idle
  end
end
