defmodule Support.Conservation.Host do
  @moduledoc """
  The Elixir host of `test/integration/conservation_test.exs`, with default settings.
  `native/tiebeam_node/examples/test_conservation.rs` is the same application in Rust.

  Every feature takes `{:add, item}` for an integer, and puts the item in one place:

  | feature | where |
  |---|---|
  | `:children`, `:eventual`, `:ring`, `:machine` | its state, which `:items` returns |
  | `:on_demand` | its state. After every 16th item, the child moves that to the ledger, and exits |
  | `:pool`, `:singleton`, `:worker_pool`, `:outbox` | the observer's ledger |
  | `:keys` | a key |

  Only Elixir has `:eventual` children, and only Rust a `:worker_pool`. A supervisor runs in one
  language, so each has its own. A host also has a client for each feature, which adds items to it.

  Placed work also takes `{:sleep, milliseconds}`, which only keeps it busy.
  """

  alias Tiebeam.{DynamicSupervisor, KV, Outbox, Pool, Ring, Singleton, StateMachine}

  @cluster Conservation
  @timeout 60_000

  defmodule Server do
    @moduledoc false
    use GenServer
    @behaviour DynamicSupervisor

    def start_link(state), do: GenServer.start_link(__MODULE__, state)

    @impl GenServer
    def init(state), do: {:ok, state}

    @impl GenServer
    def handle_call(:items, _from, state), do: {:reply, state.items, state}

    def handle_call(request, _from, state) do
      case handle_cast(request, state) do
        {:noreply, state} -> {:reply, [], state}
        {:stop, reason, state} -> {:stop, reason, [], state}
      end
    end

    @impl GenServer
    def handle_cast({:sleep, milliseconds}, state) do
      Process.sleep(milliseconds)
      {:noreply, state}
    end

    def handle_cast({:add, item}, %{feature: feature} = state) do
      Process.sleep(1)
      state = %{state | items: state.items ++ [item]}

      cond do
        feature == :on_demand and rem(item, 16) == 0 -> {:stop, :normal, record(state)}
        feature in [:pool, :singleton] -> {:noreply, record(state)}
        true -> {:noreply, state}
      end
    end

    @impl DynamicSupervisor
    def handoff(state), do: [state]

    defp record(state) do
      :ok = GenServer.call({:ledger, state.observer}, {state.feature, state.items}, :infinity)
      %{state | items: []}
    end
  end

  defmodule Machine do
    @moduledoc false
    use StateMachine

    @impl true
    def handle_command({:add, item}, items), do: {:reply, [], items ++ [item]}
    def handle_command(:items, items), do: {:reply, items, items}
  end

  defmodule Partition do
    @moduledoc false
    use Ring

    @impl true
    def handle_call(_partition, _key, {:sleep, milliseconds}, items) do
      Process.sleep(milliseconds)
      {:reply, [], items}
    end

    def handle_call(_partition, _key, request, items) do
      Process.sleep(1)
      Machine.handle_command(request, items)
    end

    @impl true
    def handle_cast(partition, key, request, items),
      do: {:noreply, elem(handle_call(partition, key, request, items), 2)}

    @impl true
    def handoff(items), do: [items]
  end

  defmodule Client do
    @moduledoc false
    use GenServer

    alias Support.Conservation.Host

    def start_link({feature, observer}),
      do: GenServer.start_link(__MODULE__, observer, name: :"#{feature}_client")

    @impl true
    def init(observer), do: {:ok, observer}

    @impl true
    def handle_call({feature, requests}, _from, observer),
      do: {:reply, Host.add(feature, :beam, observer, requests), observer}
  end

  @doc "Returns the features that a host of this kind offers."
  def features(:beam), do: [:eventual | common_features()]
  def features(:rust), do: [:worker_pool | common_features()]

  defp common_features, do: ~w(children on_demand ring pool singleton outbox machine keys)a

  @doc "Starts the host as an application, so that it stops with its VM."
  def start(_type, children), do: Supervisor.start_link(children, strategy: :one_for_one)

  def stop(_state), do: :ok

  def children(observer) do
    named = &[cluster: @cluster, name: &1]

    [
      {Outbox, cluster: @cluster},
      {Machine, [argument: [], process: :machine, snapshot_every: 200] ++ named.("machine")},
      {DynamicSupervisor, named.("children-beam")},
      {DynamicSupervisor, named.("on_demand-beam")},
      {DynamicSupervisor, [consistency: :eventual] ++ named.("eventual-beam")},
      {Ring, [partitions: 8, handler: {Partition, []}] ++ named.("ring")},
      {Pool, [child: child(:pool, :beam, observer)] ++ named.("pool")},
      {Singleton, [child: child(:singleton, :beam, observer)] ++ named.("singleton")}
    ] ++
      for feature <- features(:beam),
          do: Supervisor.child_spec({Client, {feature, observer}}, id: {Client, feature})
  end

  def supervisor(feature, kind), do: {@cluster, "#{feature}-#{kind}"}

  def child(feature, kind, observer) do
    state = %{feature: feature, observer: observer, items: []}
    start = %{beam: {Server, :start_link, [state]}, rust: {:factory, "server", []}}
    %{id: feature, start: start[kind], restart: :transient}
  end

  @doc "Makes each request, `{:call | :cast, key, item}`, and returns the acknowledged items."
  def add(feature, kind, observer, requests) do
    for {verb, key, item} <- requests,
        result = request(feature, kind, observer, verb, key, {:add, item}),
        result == :ok or match?({:ok, _reply}, result),
        do: item
  end

  def request(feature, kind, observer, verb, key, request)
      when feature in [:children, :eventual, :on_demand] do
    start = if feature == :on_demand, do: child(feature, kind, observer)
    options = [timeout: @timeout, start: start]
    apply(DynamicSupervisor, verb, [supervisor(feature, kind), key, request, options])
  end

  def request(feature, _kind, _observer, verb, key, request),
    do: request(feature, verb, key, request)

  defp request(:ring, :call, key, request),
    do: Ring.call({@cluster, "ring"}, key, request, @timeout)

  defp request(:ring, :cast, key, request), do: Ring.cast({@cluster, "ring"}, key, request)
  defp request(:pool, :call, _key, request), do: Pool.call({@cluster, "pool"}, request, @timeout)
  defp request(:pool, :cast, _key, request), do: Pool.cast({@cluster, "pool"}, request)
  defp request(:outbox, _verb, _key, {:add, item}), do: Outbox.send(@cluster, "ledger", item)
  defp request(:keys, _verb, _key, {:add, item}), do: KV.put(@cluster, "items/#{item}", item)
  defp request(:machine, _verb, _key, request), do: StateMachine.command(:machine, request)

  defp request(:singleton, verb, _key, request),
    do: apply(Singleton, verb, [{@cluster, "singleton"}, request, @timeout])
end
