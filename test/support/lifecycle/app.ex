defmodule Support.Lifecycle.App do
  @moduledoc """
  An application that uses every feature of the Raft group, in the cluster `Lifecycle`.
  `native/tiebeam_node/examples/test_lifecycle.rs` is the same application in Rust.

  `request/1` returns `{:ok, reply}` or `{:error, reason}`:

  | request | reply |
  |---|---|
  | `{:command, machine, item}` | the length of the machine's list, after appending the item |
  | `{:query, machine}` | the list, from a linearizable query |
  | `{:snapshot, machine}` | the number of commands in the latest snapshot, or `nil` |
  | `:restart_replicas` | `nil` |
  | `:metrics` | the text for Prometheus |
  | `{:cas, key, revision, value}` | the new revision, or `{:differs, revision}` |
  | `{:get, key, min_revision}` | `{value, revision}` or `nil` |
  | `:mirror` | see `Support.Lifecycle.App.Mirror` |
  | `:lock` | the token of a lock, which is released again |
  | `{:register, name}` | `{pid, token}` of a new process with this strong name |
  | `{:holder, name}` | `{pid, token}` or `nil`, from the local table |
  | `:singleton` | the token with which the singleton was started |
  | `{:start_child, id}` | the pid of a new counter |
  | `{:terminate_child, id}` | `nil` |
  | `{:call_child, id, amount}` | the child's count, after adding the amount |
  | `{:child_token, id}` | `{pid, token}` of the child |
  | `:children` | the IDs of the children |
  | `:crash` | `nil`, once the cluster server has been killed and has restarted |

  The machine `"compacted"` has snapshots, and `"plain"` has none. Each language has its own
  dynamic supervisor.
  """

  alias Tiebeam.{DynamicSupervisor, KV, Lock, Registry, Singleton, StateMachine}

  defmodule Items do
    @moduledoc false
    use StateMachine

    @impl true
    def handle_command(item, items), do: {:reply, length(items) + 1, items ++ [item]}

    @impl true
    def handle_query(:items, items), do: items
  end

  defmodule Counter do
    @moduledoc false
    use GenServer
    @behaviour DynamicSupervisor

    def start_link(count), do: GenServer.start_link(__MODULE__, count)

    @impl GenServer
    def init(count), do: {:ok, count}

    @impl GenServer
    def handle_call(nil, _from, count), do: {:reply, {self(), DynamicSupervisor.token()}, count}
    def handle_call(amount, _from, count), do: {:reply, count + amount, count + amount}

    @impl DynamicSupervisor
    def handoff(count), do: [count]
  end

  defmodule Mirror do
    @moduledoc """
    Keeps a copy of the `:keys` under `keys/`, as `Tiebeam.KV.watch/2` describes. Also counts its
    `:watches`, and lists the revisions that arrived `:out_of_order`.
    """
    use GenServer

    def start_link(_options), do: GenServer.start_link(__MODULE__, nil, name: __MODULE__)

    @impl true
    def init(nil), do: {:ok, watch(%{keys: %{}, watches: 0, out_of_order: [], last: 0})}

    @impl true
    def handle_call(:get, _from, mirror), do: {:reply, Map.delete(mirror, :last), mirror}

    @impl true
    def handle_info({:tiebeam, Lifecycle, {:kv, :put, key, value, revision}}, mirror),
      do: {:noreply, change(mirror, Map.put(mirror.keys, key, value), revision)}

    def handle_info({:tiebeam, Lifecycle, {:kv, :delete, key, revision}}, mirror),
      do: {:noreply, change(mirror, Map.delete(mirror.keys, key), revision)}

    def handle_info({:tiebeam, Lifecycle, {:kv, :unwatched, _prefix}}, mirror),
      do: {:noreply, watch(mirror)}

    def handle_info(:retry, mirror), do: {:noreply, watch(mirror)}

    defp change(%{last: last} = mirror, keys, revision) when revision > last,
      do: %{mirror | keys: keys, last: revision}

    defp change(mirror, _keys, revision), do: update_in(mirror.out_of_order, &[revision | &1])

    defp watch(mirror) do
      with {:ok, since} <- KV.watch(Lifecycle, "keys/"),
           {:ok, rows} <- KV.list(Lifecycle, "keys/", min_revision: since) do
        keys = Map.new(rows, fn {key, value, _revision} -> {key, value} end)
        %{mirror | keys: keys, watches: mirror.watches + 1, last: since}
      else
        {:error, _reason} -> retry(mirror)
      end
    catch
      # The cluster server is restarting.
      :exit, _reason -> retry(mirror)
    end

    defp retry(mirror) do
      Process.send_after(self(), :retry, 50)
      mirror
    end
  end

  # Long enough for an election or a failover under load.
  @timeout 30_000
  @options [timeout: @timeout]

  @supervisor {Lifecycle, "beam"}

  def snapshot_every, do: 10

  @doc "Returns the children of a node. The options are those of `Tiebeam.start_link/1`."
  def children(options) do
    machines =
      for {name, every} <- [plain: 1_000_000, compacted: snapshot_every()] do
        {Items,
         cluster: Lifecycle, name: "#{name}", process: name, argument: [], snapshot_every: every}
      end

    [{Tiebeam, [name: Lifecycle] ++ options}, Mirror | machines] ++
      [
        {Singleton, cluster: Lifecycle, name: "singleton", child: &Counter.child_spec/1},
        {DynamicSupervisor,
         cluster: Lifecycle, name: "beam", settle: 100, release_timeout: @timeout}
      ]
  end

  def request({:command, machine, item}),
    do: StateMachine.command(replica(machine), item, @options)

  def request({:query, machine}),
    do: StateMachine.query(replica(machine), :items, @options)

  def request({:snapshot, machine}), do: {:ok, StateMachine.info(replica(machine)).snapshot}

  def request(:restart_replicas) do
    for id <- [:plain, :compacted] do
      :ok = Supervisor.terminate_child(Tiebeam.Test.Supervisor, id)
      {:ok, _pid} = Supervisor.restart_child(Tiebeam.Test.Supervisor, id)
    end

    {:ok, nil}
  end

  def request(:metrics), do: {:ok, Tiebeam.Metrics.prometheus(Lifecycle)}

  def request({:cas, key, revision, value}) do
    with {:error, {:differs, _revision} = reply} <-
           KV.cas(Lifecycle, key, revision, value, @options),
         do: {:ok, reply}
  end

  def request({:get, key, revision}) do
    case KV.get(Lifecycle, key, [min_revision: revision] ++ @options) do
      {:ok, value, revision} -> {:ok, {value, revision}}
      :not_found -> {:ok, nil}
      error -> error
    end
  end

  def request(:mirror), do: {:ok, GenServer.call(Mirror, :get, @timeout)}

  def request(:lock) do
    with {:ok, token} <- Lock.acquire(Lifecycle, "lock", @options),
         :ok <- Lock.release(Lifecycle, "lock", token, @options),
         do: {:ok, token}
  end

  def request({:register, name}) do
    pid = spawn(Process, :sleep, [:infinity])

    case Registry.register(Lifecycle, name, pid, nil, scope: :strong) do
      :ok ->
        {:ok, {pid, Registry.token(Lifecycle, name)}}

      error ->
        Process.exit(pid, :kill)
        error
    end
  end

  def request({:holder, name}) do
    pid = Registry.whereis(Lifecycle, name, scope: :strong)
    {:ok, pid && {pid, Registry.token(Lifecycle, name)}}
  end

  def request(:singleton), do: Singleton.call({Lifecycle, "singleton"}, 0, @options)

  def request({:start_child, id}) do
    child = Supervisor.child_spec({Counter, 0}, id: id)
    DynamicSupervisor.start_child(@supervisor, child, @timeout)
  end

  def request({:terminate_child, id}),
    do: with(:ok <- DynamicSupervisor.terminate_child(@supervisor, id, @timeout), do: {:ok, nil})

  def request({:call_child, id, amount}),
    do: DynamicSupervisor.call(@supervisor, id, amount, @options)

  def request({:child_token, id}), do: DynamicSupervisor.call(@supervisor, id, nil, @options)

  def request(:children),
    do: {:ok, for({id, _pid} <- DynamicSupervisor.children(@supervisor), do: id)}

  def request(:crash) do
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    await_successor(server)
  end

  defp await_successor(server) do
    if Process.whereis(:tiebeam) in [nil, server] do
      Process.sleep(10)
      await_successor(server)
    else
      # The reply follows the server's initialization.
      GenServer.call(:tiebeam, :members, @timeout)
      {:ok, nil}
    end
  end

  defp replica(machine), do: String.to_existing_atom(machine)
end
