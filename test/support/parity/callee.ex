defmodule Support.Parity.Callee do
  @moduledoc """
  The Elixir callee of `test/parity`. `native/tiebeam_node/examples/test_callee.rs` is the same
  application in Rust.

  Each feature keeps a list of integers, and replies to a call with `{node, items}`:

  | request | effect |
  |---|---|
  | `:ping` | none |
  | `{:add, item}` | appends the item |
  | `{:work, item, observer}` | also sends `{:handled, item}` to the observer, and takes 20 ms |
  | `:take` | empties the list. Only this reply has items |
  | `:crash` | raises or panics, while it holds the list |
  | `{:wait, pid}` | only as a cast to the ring: calls the process, which never replies |

  `open/1` starts a server on demand. A graceful stop begins with a cleanup, which calls the
  process group `"cleanup"`.
  """

  defmodule Items do
    @moduledoc false
    use Tiebeam.StateMachine

    def serve(request, items) do
      with {:work, item, observer} <- request do
        send(observer, {:handled, item})
        Process.sleep(20)
      end

      {:reply, reply, items} = handle_command(request, items)
      {:reply, {node(), reply}, items}
    end

    @impl true
    def handle_command(:ping, items), do: {:reply, [], items}
    def handle_command({:add, item}, items), do: {:reply, [], [item | items]}
    def handle_command({:work, item, _observer}, items), do: {:reply, [], [item | items]}
    def handle_command(:take, items), do: {:reply, Enum.reverse(items), []}
    def handle_command(:crash, _items), do: raise("crash requested")

    # Rust keeps the oldest item first.
    @impl true
    def snapshot(items), do: Enum.reverse(items)

    @impl true
    def restore(items), do: Enum.reverse(items)
  end

  defmodule Server do
    @moduledoc false
    use GenServer
    @behaviour Tiebeam.DynamicSupervisor

    def start_link(options), do: GenServer.start_link(__MODULE__, options)

    @impl GenServer
    def init(options) do
      if name = options[:name],
        do: :ok = Tiebeam.Registry.register(Parity, name, self(), nil, on_conflict: :standby)

      if group = options[:group], do: :ok = Tiebeam.Group.join(Parity, group, self())
      {:ok, Keyword.get(options, :items, [])}
    end

    @impl GenServer
    def handle_call(request, _from, items), do: Items.serve(request, items)

    @impl GenServer
    def handle_cast({:add, item}, items), do: {:noreply, [item | items]}

    @impl GenServer
    def handle_info({:add, item}, items), do: {:noreply, [item | items]}
    def handle_info({:tiebeam, Parity, _standby_event}, items), do: {:noreply, items}

    @impl Tiebeam.DynamicSupervisor
    def handoff(items), do: [[items: items]]
  end

  defmodule Partition do
    @moduledoc false
    use Tiebeam.Ring

    @impl true
    def handle_call(_partition, _key, request, items), do: Items.serve(request, items)

    @impl true
    def handle_cast(_partition, _key, {:wait, pid}, items) do
      {:error, _exit} = :gen_server.wait_response(:gen_server.send_request(pid, nil), :infinity)
      {:noreply, items}
    end

    def handle_cast(_partition, _key, request, items),
      do: {:noreply, elem(Items.serve(request, items), 2)}
  end

  defmodule Cleanup do
    @moduledoc false
    use GenServer, shutdown: :infinity

    def start_link(timeout), do: GenServer.start_link(__MODULE__, timeout)

    @impl true
    def init(timeout) do
      Process.flag(:trap_exit, true)
      {:ok, timeout}
    end

    @impl true
    def terminate(_reason, timeout), do: Tiebeam.Group.call(Parity, "cleanup", nil, timeout)
  end

  # Longer than any test, so that a slow machine cuts nothing short.
  @patience 600_000
  @placement [settle: 100, release_timeout: @patience]

  @doc "Returns the children that offer these features in the cluster `Parity`."
  def children(features) do
    children =
      for feature <- features,
          do:
            Supervisor.child_spec(child(feature, cluster: Parity, name: "#{feature}"),
              id: feature
            )

    # A test crashes all features at once.
    options = [strategy: :one_for_one, max_restarts: length(features)]
    start = {Supervisor, :start_link, [children, options]}

    [
      {DynamicSupervisor, name: __MODULE__.Sessions},
      %{id: __MODULE__, type: :supervisor, start: start},
      {Cleanup, @patience}
    ]
  end

  @doc "Starts a transient server under a cluster-wide name. Returns false if the name is taken."
  def open(name) do
    start =
      {GenServer, :start_link, [Server, [], [name: {:via, Tiebeam.Registry, {Parity, name}}]]}

    child = %{id: name, start: start, restart: :transient}
    match?({:ok, _pid}, DynamicSupervisor.start_child(__MODULE__.Sessions, child))
  end

  defp child(:exclusive, _options), do: Support.Parity.Exclusive
  defp child(:sharing, _options), do: Support.Parity.Sharing
  defp child(:name, _options), do: {Server, name: "name"}
  defp child(:group, _options), do: {Server, group: "group"}
  defp child(:service, options), do: {Tiebeam.Services, [child: Server] ++ options}
  defp child(:pool, options), do: {Tiebeam.Pool, [child: Server] ++ @placement ++ options}

  defp child(:ring, options),
    do: {Tiebeam.Ring, [partitions: 4, handler: {Partition, []}] ++ @placement ++ options}

  defp child(:singleton, options), do: {Tiebeam.Singleton, [child: Server] ++ options}
  defp child(:supervisor, options), do: {Tiebeam.DynamicSupervisor, @placement ++ options}

  defp child(:machine, options),
    do: {Items, [argument: [], process: :machine, snapshot_every: 50] ++ options}
end
