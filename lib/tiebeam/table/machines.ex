defmodule Tiebeam.Table.Machines do
  @moduledoc false
  # The state machine replicas on this node. Each publishes its progress, so that reading it never
  # waits for a callback. The node's `cluster/status/machines.rs` is the Rust counterpart.

  alias Tiebeam.{Codec, Native, Table}

  # Maximum length of an error, in characters.
  @max_error 500

  @typedoc """
  `bytes` is the size of the state when it was last encoded or loaded, or 0. `error_at` is in
  milliseconds since the Unix epoch. `failure` says why the replica needs an operator. `has_run?`
  is whether this replica, or one before a crash, has caught up with the log.
  """
  @type status :: %{
          name: binary,
          revision: non_neg_integer,
          commands: non_neg_integer,
          bytes: non_neg_integer,
          reloads: non_neg_integer,
          error: String.t() | nil,
          error_at: integer | nil,
          failure: String.t() | nil,
          has_run?: boolean
        }

  @spec new(Tiebeam.name(), process :: GenServer.name(), name :: binary) :: status
  def new(cluster, process, name) do
    previous =
      Table.if_running([], fn -> :ets.lookup(Table.members_of(cluster), {:machine, process}) end)

    has_run? = match?([{_key, {_pid, %{name: ^name, has_run?: true}}}], previous)
    progress = %{revision: 0, commands: 0, bytes: 0, reloads: 0, has_run?: has_run?}
    Map.merge(progress, %{name: name, error: nil, error_at: nil, failure: nil})
  end

  @doc "Records an error that has just occurred."
  @spec put_error(status, String.t()) :: status
  def put_error(status, text),
    do: %{status | error: printable(text), error_at: System.os_time(:millisecond)}

  @spec put_failure(status, String.t() | nil) :: status
  def put_failure(status, text), do: %{status | failure: text && printable(text)}

  defp printable(text), do: text |> String.slice(0, @max_error) |> Native.printable()

  @doc "Publishes the status of the calling replica, if the cluster is running."
  @spec put(Tiebeam.name(), process :: GenServer.name(), status) :: boolean
  def put(cluster, process, status) do
    Table.if_running(false, fn ->
      :ets.insert(Table.members_of(cluster), {{:machine, process}, {self(), status}})
    end)
  end

  @doc "Returns the time for `crashed/5`, in milliseconds."
  @spec now :: non_neg_integer
  def now do
    since_start = System.monotonic_time() - :erlang.system_info(:start_time)
    System.convert_time_unit(since_start, :native, :millisecond)
  end

  @doc "Records a replica's crash. It stays listed until a successor has taken its name."
  @spec crashed(Tiebeam.name(), GenServer.name(), pid, started :: non_neg_integer, term) ::
          boolean
  def crashed(cluster, process, pid, started, reason) do
    Table.if_running(false, fn ->
      members = Table.members_of(cluster)
      loop = with %{loop: loop} <- last_crash(members, process), do: loop
      loop = Native.crash_loop_step(loop, started, :started, 0)
      now = now()

      crash = %{
        pid: pid,
        at: now,
        loop: Native.crash_loop_step(loop, now, :failed, 0),
        text: printable("the replica has crashed: #{format_exit(reason)}")
      }

      :ets.insert(members, {{:machine_crash, process}, crash})
    end)
  end

  defp format_exit({:unreadable, text}) when is_binary(text), do: text

  defp format_exit({%{__exception__: true} = exception, stacktrace}) when is_list(stacktrace),
    do: Exception.format_banner(:error, exception)

  defp format_exit(reason), do: Exception.format_exit(reason)

  @doc "Forgets a replica that was stopped on purpose, unless a successor has its name."
  @spec stopped(Tiebeam.name(), GenServer.name(), pid) :: term
  def stopped(cluster, process, pid) do
    Table.if_running(false, fn ->
      members = Table.members_of(cluster)
      :ets.delete(members, {:machine_crash, process})

      for {_key, {^pid, _status}} = row <- :ets.lookup(members, {:machine, process}),
          do: :ets.delete_object(members, row)
    end)
  end

  defp last_crash(members, process) do
    case :ets.lookup(members, {:machine_crash, process}) do
      [{_key, crash}] -> crash
      [] -> nil
    end
  end

  @doc "Returns the name and the failure of each machine that is down or keeps crashing."
  @spec failing(Tiebeam.name()) :: [{name :: binary, String.t()}]
  def failing(cluster),
    do: for(%{failure: text} = status <- statuses(cluster), text != nil, do: {status.name, text})

  @doc """
  Returns false while a replica has yet to replay its log, so that a release which cannot do so stops
  its rollout. Call it last: a node that has passed keeps its traffic.
  """
  @spec replayed?(Tiebeam.name()) :: boolean
  def replayed?(cluster) do
    members = Table.members_of(cluster)
    replayed? = &(&1.has_run? or (&1.failure == nil and lag(Table.raft_of(cluster), &1) == 0))

    :ets.member(members, {:machines, :replayed}) or
      (Enum.all?(statuses(cluster), replayed?) and :ets.insert(members, {{:machines, :replayed}}))
  end

  @doc """
  Returns one row per machine, sorted by name. Of several replicas, it shows one that has failed,
  or else the least advanced.
  `:lag` is the number of commands in this node's store that the replica has not applied.
  """
  @spec list(Tiebeam.name()) :: [map]
  def list(cluster) do
    keys = Table.raft_of(cluster)

    for status <- statuses(cluster),
        do: status |> Map.delete(:has_run?) |> Map.put(:lag, lag(keys, status))
  end

  defp statuses(cluster) do
    members = Table.members_of(cluster)

    members
    |> :ets.match_object({{:machine, :_}, :_})
    |> Enum.flat_map(&current(members, &1))
    |> Enum.sort_by(&{&1.name, &1.failure == nil, &1.revision})
    |> Enum.dedup_by(& &1.name)
  end

  @doc "Returns the name, the failure and the recent crashes of a replica that needs an operator."
  @spec failure(Tiebeam.name(), GenServer.name()) :: {binary, String.t(), non_neg_integer} | nil
  def failure(cluster, process) do
    members = Table.members_of(cluster)

    case Enum.flat_map(:ets.lookup(members, {:machine, process}), &current(members, &1)) do
      [%{name: name, failure: text}] when text != nil ->
        {name, text, last_crash(members, process)[:loop][:failures] || 0}

      _healthy ->
        nil
    end
  end

  defp current(members, {{:machine, process}, {pid, status}}) do
    crash = last_crash(members, process)

    cond do
      crash != nil and (crash.pid == pid or looping?(crash)) -> [%{status | failure: crash.text}]
      Process.alive?(pid) -> [status]
      true -> []
    end
  end

  # A supervisor starts the successor at once.
  defp looping?(crash) do
    loop = Native.crash_loop_step(crash.loop, crash.at, :started, 0)
    match?(%{is_failing: true}, Native.crash_loop_step(loop, now(), :woke, 0))
  end

  defp lag(keys, %{name: name} = status) do
    snapshot = position(:ets.lookup(keys, {:key, "tiebeam/machine/#{name}/snapshot"}))
    {revision, commands} = max(snapshot, {status.revision, status.commands})
    prefix = "tiebeam/machine/#{name}/c/"
    count(keys, {:key, prefix}, prefix, revision, max(commands - status.commands, 0))
  end

  # The revision and the command count of a snapshot.
  defp position(rows) do
    with [{_key, _at, value}] <- rows,
         {:ok, {1, revision, count, _id, _parts, _bytes, _digest}}
         when is_integer(revision) and is_integer(count) <- Codec.decode(value) do
      {revision, count}
    else
      _none -> {0, 0}
    end
  end

  # Adds the commands after `revision`. The table is ordered, so the batches follow their prefix.
  defp count(keys, previous, prefix, revision, sum) do
    with {:key, key} = next <- :ets.next(keys, previous),
         true <- String.starts_with?(key, prefix) do
      later =
        for {_key, at, value} <- :ets.lookup(keys, next), at > revision, do: batch_length(value)

      count(keys, next, prefix, revision, sum + Enum.sum(later))
    else
      _end -> sum
    end
  end

  # Reads the header of the list within the stored binary.
  defp batch_length(<<131, 109, _size::32, 131, 108, length::32, _::binary>>), do: length
  defp batch_length(_other), do: 1
end
