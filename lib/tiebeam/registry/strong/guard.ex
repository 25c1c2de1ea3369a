defmodule Tiebeam.Registry.Strong.Guard do
  @moduledoc false
  # Handles the notifications about a strong name with `on_conflict: :exit` on behalf of its holder.
  # It suspends the holder while the lease is unconfirmed, and stops it if it loses the name or
  # cannot be suspended. It then has the holder's supervisor start it again. The holder may be a
  # library's process, so it is neither linked nor sent any message of Tiebeam's.

  use GenServer

  require Logger
  require Tiebeam.Descendants.Suspension

  alias Tiebeam.{Codec, Descendants, Raft, Table}
  alias Tiebeam.Descendants.{Scanner, Suspension}
  alias Tiebeam.Registry.{Key, Name}
  alias Tiebeam.Registry.Conflicts.SupervisedChild
  alias Tiebeam.Registry.Reads.Listing

  # How long stops are counted for one log entry, in milliseconds.
  @log_window 1_000

  # How often a stopped child's guard checks whether it can start again, in milliseconds.
  @poll_interval 250

  # Maximum backoff after a failed start, in milliseconds.
  @max_backoff 10_000

  @enforce_keys [:cluster, :name, :pid, :table]
  defstruct @enforce_keys ++ [:suspended, granted?: false]

  @doc """
  Runs `register`, which returns `:ok` or an error, and guards the name if it succeeds. The guard
  starts first, because the name can be lost before `register` returns.
  """
  @spec with_guard(Tiebeam.name(), name :: term, pid, (-> result)) :: result when result: term
  def with_guard(cluster, name, pid, register) do
    table = Table.index_of(cluster)
    state = %__MODULE__{cluster: cluster, name: name, pid: pid, table: table}
    guard = start(state)
    # The name has a guard already if the process holds it, or is being registered twice.
    insert = fn -> :ets.insert_new(table, {key(pid, name), guard}) end
    new? = insert.()

    try do
      tap(register.(), &(&1 == :ok and (new? or insert.()) and send(guard, :granted)))
    after
      send(guard, :registered)
    end
  end

  @doc "Stops guarding a name, and resumes its holder."
  @spec remove(Tiebeam.name(), name :: term, pid) :: :ok
  def remove(cluster, name, pid) do
    for {_key, guard} <- :ets.take(Table.index_of(cluster), key(pid, name)),
        do: send(guard, :remove)

    :ok
  end

  @doc "Passes a claim's new status to its guard. Returns `false` if it has none."
  @spec notify(Tiebeam.name(), name :: term, pid, :suspended | :resumed | :lost) :: boolean
  def notify(cluster, name, pid, status) do
    rows = Table.if_running([], fn -> :ets.lookup(Table.index_of(cluster), key(pid, name)) end)
    guards = for {_key, guard} <- rows, Process.alive?(guard), do: guard
    Enum.each(guards, &send(&1, command(cluster, status)))
    guards != []
  end

  defp command(cluster, :suspended), do: {:suspend, Table.Raft.suspension_deadline(cluster)}
  defp command(_cluster, :resumed), do: {:resume, nil}
  defp command(_cluster, :lost), do: {:release, :lost}

  defp key(pid, name), do: {{:guard}, pid, Key.from_name(name)}

  # `GenServer.start/2` would scan the caller's mailbox.
  defp start(state) do
    started = make_ref()
    guard = :proc_lib.spawn(__MODULE__, :init, [{state, self(), started}])
    receive do: (^started -> guard)
  end

  @impl true
  @spec init({struct, caller :: pid, reference}) :: no_return
  def init({state, caller, started}) do
    # It must be scheduled ahead of the processes that it may have to stop.
    Process.flag(:priority, :high)
    Scanner.exempt()
    Process.monitor(state.pid)
    send(caller, started)
    :gen_server.enter_loop(__MODULE__, [], state)
  end

  @impl true
  def handle_info(:granted, state), do: watch_tables(%{state | granted?: true})

  def handle_info({:suspend, deadline}, %{suspended: nil} = state) do
    suspension = Suspension.start(state.pid, false, deadline, only_name?: true)
    {:noreply, %{state | suspended: suspension}, 0}
  end

  def handle_info(message, state)
      when Suspension.is_message(message) and state.suspended != nil do
    case Suspension.handle(state.suspended, message) do
      {:ok, suspension} -> {:noreply, %{state | suspended: suspension}, 0}
      {:kill, suspension} -> stop(%{state | suspended: suspension}, :busy)
    end
  end

  def handle_info({:resume, _token}, state) do
    Suspension.resume(state.suspended)
    {:noreply, %{state | suspended: nil}, 0}
  end

  def handle_info({:release, :lost}, state), do: stop(state, :lost)

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, %{pid: pid} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, _monitor, :process, _table_owner, _reason}, state),
    do: watch_tables(state)

  def handle_info(:registered, %{granted?: false} = state), do: {:stop, :normal, state}
  def handle_info(:remove, state), do: {:stop, :normal, state}
  # All guards wake at once, so each hibernates as soon as its mailbox is empty.
  def handle_info(:timeout, state), do: {:noreply, state, :hibernate}
  def handle_info(_message, state), do: {:noreply, state, 0}

  @impl true
  def terminate(_reason, state) do
    Suspension.resume(state.suspended)
    delete_row(state)
  end

  # The cluster may be killed, and report nothing.
  defp watch_tables(state),
    do:
      if(Table.monitor(state.table), do: {:noreply, state, :hibernate}, else: stop(state, :lost))

  defp delete_row(state) do
    row = {key(state.pid, state.name), self()}
    Table.if_running(true, fn -> :ets.delete_object(state.table, row) end)
  end

  # The holder must not run `terminate/2` beside a successor, nor wait for a busy supervisor. So it
  # is killed first, and its supervisor is told afterwards.
  defp stop(%{pid: pid} = state, cause) do
    alive? = Process.alive?(pid)
    reason = {:shutdown, {:name_conflict, state.name, nil}}

    child =
      SupervisedChild.kill(pid, fn ->
        if state.suspended,
          do: Suspension.kill(state.suspended, reason),
          else: Descendants.kill_all([pid], reason)

        delete_row(state)
        Process.flag(:priority, :normal)
        if alive?, do: log(state, cause)
      end)

    if child, do: restart(state, child, @poll_interval)
    {:stop, :normal, %{state | suspended: nil}}
  end

  # Thousands of holders can be stopped together. The first one's guard reports them all.
  defp log(%{table: table} = state, cause) do
    key = {{:guard}, cause}

    if Table.if_running(1, fn -> :ets.update_counter(table, key, 1, {key, 0}) end) == 1,
      do: :timer.apply_after(@log_window, __MODULE__, :log_stops, [state, cause])
  end

  @doc false
  @spec log_stops(struct, :busy | :lost) :: :ok
  def log_stops(state, cause) do
    [{_key, count}] =
      Table.if_running([{nil, 1}], fn -> :ets.take(state.table, {{:guard}, cause}) end)

    reason =
      if cause == :busy,
        do: "the lease ran out while they were in a callback, or had a task, a port or a socket",
        else: "they lost their names"

    Logger.warning(
      "#{inspect(state.cluster)}: stopped #{count} holder(s) of strong names, first " <>
        "#{inspect(state.pid)} of #{inspect(state.name)}: #{reason}"
    )
  end

  # Without a quorum, the start would block the supervisor, and then fail.
  defp restart(state, child, backoff) do
    cond do
      not Process.alive?(child.supervisor) ->
        :ok

      read_name(state) == :unavailable ->
        Process.sleep(@poll_interval)
        restart(state, child, backoff)

      true ->
        with {:error, reason} <- SupervisedChild.restart(child, nil),
             status when status != :taken <- read_name(state) do
          if backoff == @poll_interval, do: log_failure(state, reason)
          Process.sleep(backoff)
          restart(state, child, min(2 * backoff, @max_backoff))
        end
    end
  end

  defp read_name(%{cluster: cluster, name: name}) do
    {:ok, bytes} = Name.encode(name)

    with {leader, _term} when leader != nil <- Table.Raft.leader(cluster),
         {:holder, holder} <-
           Raft.request(cluster, {:holder, :name, bytes, :linear}, Raft.timeout()) do
      # The claim of a local process that has exited is about to be released.
      case holder && Codec.decode(elem(holder, 1)) do
        {:ok, {pid, _meta}} when is_pid(pid) ->
          if Listing.exited?(pid), do: :free, else: :taken

        _none ->
          :free
      end
    else
      _no_quorum -> :unavailable
    end
  catch
    _kind, _cluster_stopped -> :unavailable
  end

  defp log_failure(state, reason) do
    Logger.warning(
      "#{inspect(state.cluster)}: failed to restart the holder of the strong name " <>
        "#{inspect(state.name)}, retrying: #{Exception.format_exit(reason)}"
    )
  end
end
