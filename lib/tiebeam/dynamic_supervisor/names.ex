defmodule Tiebeam.DynamicSupervisor.Names do
  @moduledoc false
  # Registers children as `{supervisor name, id}` in a dedicated scope. The metadata is
  # `%{gate: pid}`, or `nil` for a child without a `Tiebeam.Placement.Gate`. A possible copy also
  # has `:cluster`, for its resolver.

  alias Tiebeam.{Registry, Ring, Table}
  alias Tiebeam.DynamicSupervisor.Config
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Registry.Reads.{Listing, Liveness}

  @retry_delay 20

  @scope :tiebeam_children

  # The child does not handle name conflict messages. If it loses, it restarts with its state.
  @options [scope: @scope, on_conflict: :exit, resolve: nil]

  # How long a child's node has to look up its id, in milliseconds.
  @index_timeout 1_000

  # How long a caller waits for a name, in milliseconds. It takes a round trip, or seconds while a
  # restarted server syncs a large registry. After the delay, it also watches for the child's exit.
  @await_timeout 5_000
  @monitor_delay 10

  # How long a conflict over a copy's name waits for that over its partition, in milliseconds.
  @conflict_timeout 2_000

  @spec scope :: atom
  def scope, do: @scope

  @spec metadata(child :: pid, runner :: pid) :: %{gate: pid} | nil
  def metadata(pid, runner), do: if(node(pid) == node(), do: %{gate: runner})

  @spec whereis(Config.t(), Registry.name()) :: pid | nil
  def whereis(config, id), do: with({pid, _metadata} <- lookup(config, id), do: pid)

  # Without voters, children outlive the cluster's tables.
  defp lookup(%{cluster: cluster, name: name}, id),
    do: Table.if_running(nil, fn -> Registry.lookup(cluster, {name, id}, scope: scope()) end)

  @doc "Waits until this node lists a child under its name, or the child has exited."
  @spec await(Tiebeam.DynamicSupervisor.t(), Registry.name(), pid) :: term
  def await({cluster, name}, id, pid) do
    began = System.monotonic_time(:millisecond)
    # The child runs, even if the cluster stops on this node now.
    Table.if_running(nil, fn -> await(cluster, {name, id}, pid, began) end)
  end

  defp await(cluster, name, pid, began) do
    waited = System.monotonic_time(:millisecond) - began

    unless Registry.whereis(cluster, name, scope: @scope) == pid or waited >= @await_timeout or
             (waited >= @monitor_delay and exited?(cluster, pid)) do
      Process.sleep(1 + div(waited, 20))
      await(cluster, name, pid, began)
    end
  end

  defp exited?(_cluster, pid) when node(pid) == node(), do: Listing.exited?(pid)

  defp exited?(cluster, pid),
    do: node(pid) not in Node.list(:connected) or Liveness.remote_exited?(cluster, pid)

  @doc "Returns the number of a supervisor's registered children."
  @spec count(Tiebeam.name(), Registry.name()) :: non_neg_integer
  def count(cluster, name) do
    Registry.Writes.Claim.sync(cluster)
    Table.Counts.names(cluster, name)
  end

  @doc "Returns the ids that a process has in a supervisor, according to its own node."
  @spec ids(Tiebeam.DynamicSupervisor.t(), pid, timeout :: pos_integer) :: [Registry.name()]
  def ids({cluster, name}, pid, timeout) do
    call = fn request, timeout ->
      case Forwarder.call([{Table.process(cluster), node(pid)}], request, timeout) do
        [{_server, {:ok, names}}] when is_list(names) -> names
        _failed -> nil
      end
    end

    # Rust nodes have no index. The last step finds a name that has not replicated yet.
    names =
      with nil <- call.({:child_names, pid}, min(timeout, @index_timeout)),
           [] <- Registry.names_of(cluster, pid, scope: scope()),
           do: for({key, ^pid, _metadata} <- call.({:names, scope()}, timeout) || [], do: key)

    for {^name, id} <- names, do: id
  end

  @doc "Returns whether a supervised process has the child's name, on any node."
  @spec taken?(Config.t(), Registry.name()) :: boolean
  def taken?(config, id) do
    case lookup(config, id) do
      {_pid, %{gate: runner}} when node(runner) == node() -> Process.alive?(runner)
      entry -> entry != nil
    end
  end

  @doc "Returns whether the registry has given the name to a copy on another node."
  @spec displaced?(Config.t(), Registry.name()) :: boolean
  def displaced?(%{consistency: :strong}, _id), do: false
  def displaced?(config, id), do: match?({pid, _} when node(pid) != node(), lookup(config, id))

  @doc """
  Registers a child without blocking. If the previous process is still listed, this continues in
  the background, and returns the process that makes the next attempt.
  """
  @spec register(Config.t(), Registry.name(), child :: pid, runner :: pid) :: :ok | pid
  def register(%{cluster: cluster, name: name} = config, id, pid, runner) do
    metadata = metadata(pid, runner)

    claim = fn ->
      Registry.Writes.Eventual.try_register(cluster, {name, id}, pid, metadata, @options)
    end

    attempt = fn -> attempt(config, id, pid, metadata, @options) end

    if node(pid) != node() or Table.if_running(:ask, claim) == :ok,
      do: :ok,
      else: spawn(fn -> attempt.() or spawn(fn -> retry(attempt) end) end)
  end

  @doc """
  Marks a registered child as a possible copy, without blocking. Its name may be older than that of
  the id's next life, and must not displace it. Other children keep the faster plain registration.
  """
  @spec register_copy(Config.t(), Registry.name(), child :: pid, runner :: pid) :: term
  def register_copy(config, id, pid, runner) do
    with %{} = metadata <- metadata(pid, runner) do
      options = Keyword.put(@options, :resolve, {__MODULE__, :resolve_conflict})
      metadata = Map.put(metadata, :cluster, config.cluster)
      spawn(fn -> attempt(config, id, pid, metadata, options) end)
    end
  end

  @doc "Keeps the name for a local copy, unless this node loses its partition and so stops it."
  @spec resolve_conflict(Registry.scope(), Registry.name(), {pid, map}, {pid, term}) :: pid
  def resolve_conflict(_scope, {name, id}, {copy, %{cluster: cluster}}, {other, _metadata}),
    do: if(keeps_partition?({cluster, name}, id, 0), do: copy, else: other)

  defp keeps_partition?(_supervisor, _id, waited) when waited >= @conflict_timeout, do: true

  defp keeps_partition?(supervisor, id, waited) do
    with true <- Ring.owns?(supervisor, id) do
      delay = max(waited, @retry_delay)
      Process.sleep(delay)
      keeps_partition?(supervisor, id, waited + delay)
    end
  end

  @spec await_attempt(pid) :: :ok
  def await_attempt(registrar) do
    monitor = Process.monitor(registrar)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end

  defp retry(attempt) do
    Process.sleep(@retry_delay)
    attempt.() or retry(attempt)
  end

  # A node that has left cannot register names until its server restarts. The replica then makes
  # its partitions check them.
  defp attempt(%{cluster: cluster, name: name}, id, pid, metadata, options) do
    not Process.alive?(pid) or
      Table.if_running(false, fn ->
        result = Registry.register(cluster, {name, id}, pid, metadata, options)
        result in [:ok, {:error, :noproc}, {:error, :left}]
      end)
  end
end
