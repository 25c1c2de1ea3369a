defmodule Tiebeam.Registry.Guard do
  @moduledoc false
  # Handles the notifications about a strong name with `on_conflict: :exit` on behalf of its holder.
  # It suspends the holder while the lease is unconfirmed, and stops it if it loses the name or
  # cannot be suspended. The holder may be a library's process, so it is neither linked nor sent any
  # message of Tiebeam's.

  use GenServer

  require Logger

  alias Tiebeam.{Descendants, OTP, Table}
  alias Tiebeam.Descendants.{Scanner, Suspension}
  alias Tiebeam.Registry.{Key, SupervisedChild}

  # How long a holder that could not be suspended has to exit, in milliseconds.
  # `Tiebeam.Table.Raft.suspension_deadline/1` leaves this much time.
  @interrupt_timeout 50

  # How long a suspended process has to reply, in milliseconds.
  @system_timeout 5_000

  # How often a stopped child's guard checks whether it can start again, in milliseconds.
  @poll_interval 250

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
    {:ok, guard} = GenServer.start(__MODULE__, state)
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

  @doc "Reports the suspended names as lost. Those being reacquired are in no other table."
  @spec revoke_suspended(Tiebeam.name()) :: :ok
  def revoke_suspended(cluster) do
    for [guard] <- :ets.match(Table.index_of(cluster), {{{:guard}, :_, :_}, :"$1"}),
        do: send(guard, :revoke_suspended)

    :ok
  end

  defp command(cluster, :suspended), do: {:suspend, Table.Raft.suspension_deadline(cluster)}
  defp command(_cluster, :resumed), do: {:resume, nil}
  defp command(_cluster, :lost), do: {:release, :lost}

  defp key(pid, name), do: {{:guard}, pid, Key.from_name(name)}

  @impl true
  def init(state) do
    Scanner.exempt()
    Process.monitor(state.pid)
    {:ok, state}
  end

  @impl true
  def handle_info(:granted, state), do: watch_tables(%{state | granted?: true})

  def handle_info({:suspend, deadline}, %{suspended: nil} = state) do
    case suspend(state, deadline) do
      {:suspended, state} -> {:noreply, state, :hibernate}
      {{:message, message}, state} -> handle_info(message, state)
      {:busy, state} -> stop(state, :busy, "its lease ran out, and it could not be suspended")
    end
  end

  def handle_info({:resume, _token}, state) do
    Suspension.resume(state.suspended || %{})
    {:noreply, %{state | suspended: nil}, :hibernate}
  end

  def handle_info({:release, :lost}, state), do: lost(state)
  def handle_info(:revoke_suspended, state) when state.suspended != nil, do: lost(state)

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, %{pid: pid} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, _monitor, :process, _table_owner, _reason}, state),
    do: watch_tables(state)

  def handle_info(:registered, %{granted?: false} = state), do: {:stop, :normal, state}
  def handle_info(:remove, state), do: {:stop, :normal, state}
  def handle_info(_message, state), do: {:noreply, state, :hibernate}

  @impl true
  def terminate(_reason, state) do
    Suspension.resume(state.suspended || %{})
    delete_row(state)
  end

  # The cluster may be killed, and report nothing.
  defp watch_tables(state),
    do: if(Table.monitor(state.table), do: {:noreply, state, :hibernate}, else: lost(state))

  defp delete_row(state) do
    row = {key(state.pid, state.name), self()}
    Table.if_running(true, fn -> :ets.delete_object(state.table, row) end)
  end

  defp suspend(state, deadline) do
    {outcome, processes} = Suspension.suspend(state.pid, false, nil, deadline)
    {outcome, %{state | suspended: Map.merge(state.suspended || %{}, processes)}}
  end

  # A successor may already run. An idle holder can still wait for its supervisor, suspended.
  defp lost(state) do
    {outcome, state} = suspend(state, System.monotonic_time(:millisecond))
    stop(state, outcome, "it lost the name")
  end

  defp stop(%{pid: pid, cluster: cluster} = state, outcome, cause) do
    if Process.alive?(pid) do
      Logger.warning(
        "#{inspect(cluster)}: stopping #{inspect(pid)}, the holder of the strong name " <>
          "#{inspect(state.name)}: #{cause}"
      )
    end

    monitor = Process.monitor(pid)
    processes = Map.keys(state.suspended) ++ Descendants.linked(pid)
    idle? = outcome == :suspended and Enum.all?(state.suspended, &stop_trapping_exits/1)
    kill_after = &(idle? or :timer.apply_after(&1, Descendants, :kill_all, [[pid | processes]]))
    kill_after.(@interrupt_timeout)
    # A supervisor that waited for one busy child would count the exits of the others.
    stopped = SupervisedChild.stop(pid, fn -> kill_after.(1) end)
    Process.exit(pid, {:shutdown, {:name_conflict, state.name, nil}})
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> Descendants.kill_all(processes))
    delete_row(state)
    with {:ok, %{} = child} <- stopped, do: restart(cluster, child)
    {:stop, :normal, %{state | suspended: nil}}
  end

  defp stop_trapping_exits({pid, _suspended?}) do
    if Process.info(pid, :trap_exit) == {:trap_exit, true},
      do: OTP.stop_trapping_exits(pid, @system_timeout)

    Process.info(pid, :trap_exit) != {:trap_exit, true}
  catch
    :exit, _reason -> not Process.alive?(pid)
  end

  # Without a leader, the start would block the supervisor, and then fail.
  defp restart(cluster, child) do
    cond do
      Table.if_running(nil, fn -> elem(Table.Raft.leader(cluster), 0) end) ->
        SupervisedChild.restart(child)

      Process.alive?(child.supervisor) ->
        Process.sleep(@poll_interval)
        restart(cluster, child)

      true ->
        :ok
    end
  end
end
