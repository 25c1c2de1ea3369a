defmodule Tiebeam.Server.Reporter do
  @moduledoc false
  # Reports the core's notices to the log and `:telemetry`. This is a separate process because
  # their handlers are user code, and failure detection depends on how quickly `Tiebeam.Server`
  # replies.

  # Queued notices get one second at shutdown, so a hung handler cannot delay it any longer.
  use GenServer, shutdown: 1_000

  require Logger

  alias Tiebeam.{Codec, Event}
  alias Tiebeam.Telemetry.Emitter

  # Maximum number of notices queued for slow handlers. Further ones are dropped, and their count
  # is logged. A normal cluster has a few notices a minute, but every message from a faulty peer
  # can cause one.
  @max_queued 1024

  @enforce_keys [:cluster, :process, :counters, :telemetry?]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          cluster: atom,
          process: atom,
          counters: :atomics.atomics_ref(),
          telemetry?: boolean
        }

  @doc "Returns a cluster's reporter handle, which its process shares with the publishers."
  @spec new(cluster :: atom) :: t
  def new(cluster) do
    # The counters: queued notices, and notices dropped since the last report.
    %__MODULE__{
      cluster: cluster,
      process: Module.concat(cluster, Reporter),
      counters: :atomics.new(2, signed: false),
      telemetry?: Emitter.load()
    }
  end

  @spec start_link(t) :: GenServer.on_start()
  def start_link(reporter) do
    # A crashed process's mailbox is lost. Reset the count before the new process registers its
    # name, because notices count from then on.
    :atomics.put(reporter.counters, 1, 0)
    GenServer.start_link(__MODULE__, reporter, name: reporter.process)
  end

  @typedoc "An unreachable `join:` node, and the reason."
  @type unreached :: {:unreached, node, reason :: String.t() | nil}

  @doc "Enqueues a notice without blocking."
  @spec publish(t, Tiebeam.Native.notice() | Tiebeam.Raft.Driver.notice() | unreached) ::
          :ok
  def publish(reporter, notice), do: enqueue(reporter, {:notice, notice})

  @doc """
  Enqueues a telemetry-only event without blocking. Does nothing if telemetry is not installed.
  """
  @spec emit(t, [atom], map, map) :: :ok
  def emit(%__MODULE__{telemetry?: false}, _event, _measurements, _metadata), do: :ok

  def emit(reporter, event, measurements, metadata),
    do: enqueue(reporter, {:measured, event, measurements, metadata})

  @doc """
  Logs without waiting for the handlers, for a process that may have to stop work on time. Logs
  directly, at a normal priority, if there is no reporter.
  """
  @spec log(t | nil, Logger.level(), String.t()) :: :ok
  def log(reporter, level, text) do
    if reporter && Process.whereis(reporter.process),
      # A burst of telemetry events must not displace the warning that explains it.
      do: enqueue(reporter, {:log, level, text}, 2 * @max_queued),
      else: log_directly(level, text)
  end

  defp log_directly(level, text) do
    priority = Process.flag(:priority, :normal)
    Logger.log(level, text)
    Process.flag(:priority, priority)
    :ok
  end

  defp enqueue(%__MODULE__{counters: counters} = reporter, message, limit \\ @max_queued) do
    pid = Process.whereis(reporter.process)

    cond do
      pid == nil ->
        :ok

      :atomics.get(counters, 1) >= limit ->
        :atomics.add(counters, 2, 1)

      true ->
        :atomics.add(counters, 1, 1)
        send(pid, message)
        :ok
    end
  end

  @impl true
  def init(reporter) do
    Logger.metadata(cluster: reporter.cluster)

    # Handlers run here, and may start tasks that crash. Their exits must not take down this
    # process, and the cluster with it.
    Process.flag(:trap_exit, true)
    {:ok, reporter}
  end

  @impl true
  def handle_info({:notice, notice}, %{cluster: cluster} = reporter) do
    log(notice, inspect(cluster))
    event = Event.from_notice(notice)
    if reporter.telemetry? and event != nil, do: event |> describe() |> execute(cluster)
    mark_handled(reporter)
  end

  def handle_info({:log, level, text}, reporter) do
    Logger.log(level, text)
    mark_handled(reporter)
  end

  def handle_info({:measured, event, measurements, metadata}, reporter) do
    execute({event, measurements, metadata}, reporter.cluster)
    mark_handled(reporter)
  end

  # Exits and replies from tasks that handlers started.
  def handle_info(_message, reporter), do: {:noreply, reporter}

  defp mark_handled(%{cluster: cluster, counters: counters} = reporter) do
    if :atomics.sub_get(counters, 1, 1) == 0 do
      case :atomics.exchange(counters, 2, 0) do
        0 ->
          :ok

        dropped ->
          Logger.warning(
            "#{inspect(cluster)}: dropped #{dropped} notices: " <>
              "log or telemetry handlers are too slow"
          )
      end
    end

    {:noreply, reporter}
  end

  defp log({:refused, node, identity}, cluster) do
    Logger.warning(
      "#{cluster}: #{node} is connected but in another cluster (#{inspect(identity)}); " <>
        "neither treats the other as a member. To join them, give both the same `cluster_id:`"
    )
  end

  # The node sent this message before it was restarted, and later messages overtook it.
  defp log({:ignored, node, :stale}, cluster) do
    Logger.debug("#{cluster}: ignored a stale message from #{node}")
  end

  defp log({:ignored, node, reason}, cluster) do
    Logger.warning("#{cluster}: ignored a message from #{node}: #{reason}")
  end

  defp log({:contested, member, reason}, cluster) do
    Logger.warning(
      "#{cluster}: #{member.node} appears dead but was not evicted (#{inspect(reason)}); " <>
        "relying on its connection to detect a failure"
    )
  end

  defp log({:unreached, node, nil}, cluster),
    do: Logger.info("#{cluster}: failed to connect to #{node} (listed in `join:`), retrying")

  defp log({:unreached, node, reason}, cluster) do
    Logger.warning(
      "#{cluster}: failed to connect to #{node} (listed in `join:`), retrying: #{reason}"
    )
  end

  defp log({:stalled, duration}, cluster) do
    Logger.warning(
      "#{cluster}: node stalled for #{duration} ms; frequent stalls indicate CPU starvation"
    )
  end

  defp log({:foreign_group, node}, cluster) do
    Logger.error(
      "#{cluster}: #{node} is in a separately bootstrapped Raft group; " <>
        "one of the two groups yields once both have a leader"
    )
  end

  # The core has chosen and rate-limited these. It cannot decode the names of placed work.
  defp log({:log, level, text, metadata}, cluster) do
    work = Keyword.take(metadata, [:singleton, :ring, :pool, :supervisor])

    with [{kind, encoded}] <- work,
         {:ok, name} <- Codec.decode(encoded) do
      metadata = Keyword.put(metadata, kind, name)
      Logger.log(level, "#{cluster}: #{kind} #{inspect(name)} #{text}", metadata)
    else
      _none -> Logger.log(level, "#{cluster}: #{text}", metadata)
    end
  end

  defp log({:old_copy, node, missing}, cluster) do
    Logger.warning(
      "#{cluster}: #{node} has a stale data directory, missing #{missing} entries that it had " <>
        "acknowledged. It will catch up, but committed data may have been lost; " <>
        "never restore a voter's directory from an old copy"
    )
  end

  defp log({:group_stopped, reason}, cluster) do
    Logger.error("#{cluster}: this node no longer participates in the Raft group: #{reason}")
  end

  # These conditions have their own notices.
  defp log({:group, {tag, _}, _text}, _cluster) when tag in [:foreign, :stopped], do: :ok

  # The core warns if it lasts.
  defp log({:group, {:not_founded, _missing}, text}, cluster),
    do: Logger.info("#{cluster}: #{text}")

  defp log({:group, {_problem, _}, text}, cluster), do: Logger.warning("#{cluster}: #{text}")
  defp log({:group, _healthy, text}, cluster), do: Logger.info("#{cluster}: #{text}")

  defp log(_notice, _cluster), do: :ok

  defp execute({name, measurements, metadata}, cluster) do
    Emitter.execute(name, measurements, Map.put(metadata, :cluster, cluster))
  end

  defp describe({:member, change, member}),
    do: {[:member, change], %{count: 1}, %{member: member}}

  defp describe({:leader, node, term}), do: {[:leader], %{term: term}, %{node: node}}

  defp describe({:contested, member, reason}),
    do: {[:contested], %{count: 1}, %{member: member, reason: reason}}

  defp describe({:conflict, member, creation}),
    do: {[:conflict], %{count: 1}, %{member: member, creation: creation}}

  defp describe({:refused, node, identity}),
    do: {[:refused], %{count: 1}, %{node: node, identity: identity}}

  defp describe({:stalled, duration}), do: {[:stalled], %{milliseconds: duration}, %{}}
  defp describe({:health, multiplier}), do: {[:health], %{multiplier: multiplier}, %{}}
  defp describe({:group, condition}), do: {[:group], %{count: 1}, %{condition: condition}}

  defp describe({:broadcast, node, bytes}),
    do: {[:broadcast], %{bytes: byte_size(bytes)}, %{node: node}}
end
