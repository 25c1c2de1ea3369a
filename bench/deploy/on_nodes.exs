# The code that runs on the nodes of the deploy benchmark. Evaluates to the compiled modules.
[
  defmodule Bench.Deploy.Session do
    use GenServer, restart: :transient

    def start_link(idle), do: GenServer.start_link(__MODULE__, idle)

    @impl true
    def init(idle), do: {:ok, idle, idle}

    @impl true
    def handle_call(:get, _from, idle), do: {:reply, :ok, idle, idle}
    def handle_call(:log_out, _from, idle), do: {:stop, :normal, :ok, idle}

    @impl true
    def handle_info(:timeout, idle), do: {:stop, :normal, idle}
  end,
  defmodule Bench.Deploy.Workload do
    alias Tiebeam.{DynamicSupervisor, KV, Registry}

    @cluster Bench.Cluster

    # How long a visitor's session lasts, in milliseconds.
    @idle 2_000

    @doc "Starts a session on demand, with the default timeout."
    def visit(id), do: request(id, :get, @idle, [])

    @doc "Starts sessions that never end."
    def open(count), do: each(count, &({:ok, :ok} = request("open#{&1}", :get, :infinity)))

    @doc "Creates and ends this many children, names and keys."
    def age(count) do
      each(count, fn number ->
        id = "ended#{number}"
        {:ok, :ok} = request(id, :log_out, :infinity)
        :ok = Registry.register(@cluster, id, self())
        :ok = Registry.unregister(@cluster, id)
        {:ok, _revision} = KV.put(@cluster, id, number, timeout: 60_000)
        KV.delete(@cluster, id, timeout: 60_000)
      end)
    end

    @doc "Returns the bytes that this node has received and sent, and its CPU time in ms."
    def usage do
      stats =
        for {_node, port} <- :erlang.system_info(:dist_ctrl),
            {:ok, stats} <- [:inet.getstat(port, [:recv_oct, :send_oct])],
            stat <- stats,
            do: stat

      sum = &Enum.sum(Keyword.get_values(stats, &1))

      %{
        received: sum.(:recv_oct),
        sent: sum.(:send_oct),
        cpu: elem(:erlang.statistics(:runtime), 0)
      }
    end

    defp request(id, request, idle, options \\ [timeout: 60_000]) do
      options = [start: {Bench.Deploy.Session, idle}] ++ options
      DynamicSupervisor.call({@cluster, "sessions"}, id, request, options)
    end

    defp each(count, fun) do
      1..count//1
      |> Task.async_stream(fun, max_concurrency: 128, ordered: false, timeout: :infinity)
      |> Stream.run()
    end
  end
]
