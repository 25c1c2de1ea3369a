defmodule Tiebeam.Descendants.Suspender do
  @moduledoc false
  # The only process of a node that suspends and resumes work. It is started on demand.
  #
  # A process can run under several leases: that of its slot, those of its strong names, and those
  # of its ancestors. Each has a holder, a runner or a guard, which places a hold on the process
  # while that lease is unconfirmed. The process resumes when its last hold is released, and is
  # killed if a holder exits without releasing it.
  #
  # A held process may run again early in the margin, so that its callers can finish. Its holders
  # then receive `{:suspension, deadline, {:woken, pid}}`, and must suspend it again.

  use GenServer

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.{Scanner, SharedServer}

  # How long a server stays resumed for a caller, in milliseconds. Covers a series of quick calls.
  @serve_time 5

  @typedoc """
  Until when a held process may run again, and when it must have stopped, in monotonic
  milliseconds.
  """
  @type times :: {settle_until :: integer, deadline :: integer}

  @doc "Returns the process, which is started if necessary."
  @spec server :: pid
  def server, do: SharedServer.ensure_started(__MODULE__)

  @doc """
  Places the caller's hold on processes. Each that has a tag is asked to suspend, and then sends
  `{tag, :ok}` to the caller.
  """
  @spec hold([{pid, tag :: tuple | nil}], times) :: :ok
  def hold(processes, times), do: call({:hold, processes, times})

  @doc "Lets the request to suspend a held server overtake its mailbox, if the server allows that."
  @spec overtake(pid) :: :ok
  def overtake(pid), do: GenServer.cast(server(), {:overtake, pid})

  @doc "Releases all of the caller's holds."
  @spec release :: :ok
  def release, do: call(:release)

  @doc "Keeps a server suspended, because its state is being handed off."
  @spec pin(pid) :: :ok
  def pin(pid), do: call({:pin, pid})

  @doc "Resumes a server whose state was not handed off after all, once it has no holds."
  @spec unpin(pid) :: :ok
  def unpin(pid), do: call({:unpin, pid})

  @doc "Lets a held server on any node answer a call from `caller`, if there is still time."
  @spec serve(pid, caller :: pid) :: term
  def serve(pid, caller),
    do: :erlang.send({__MODULE__, node(pid)}, {:serve, pid, caller}, [:noconnect, :nosuspend])

  @doc "Tells the holders of a process that it runs again."
  @spec report_woken(pid) :: :ok
  def report_woken(pid) do
    for {_pid, holder, {_settle_until, deadline}} <- holds(pid),
        do: send(holder, {:suspension, deadline, {:woken, pid}})

    :ok
  end

  @doc "Returns the earliest times among the holds on a local process, or `nil` without any."
  @spec times(pid) :: times | nil
  def times(pid) do
    Enum.reduce(holds(pid), nil, fn {_pid, _holder, {settle_until, deadline} = times}, earliest ->
      {other_until, other_deadline} = earliest || times
      {min(settle_until, other_until), min(deadline, other_deadline)}
    end)
  end

  @doc "Returns whether any process is held with a deadline after this monotonic time."
  @spec holds_since?(milliseconds :: integer) :: boolean
  def holds_since?(time) do
    later = [{{:_, :_, {:_, :"$1"}}, [{:>, :"$1", time}], [true]}]
    :ets.select(__MODULE__, later, 1) != :"$end_of_table"
  rescue
    ArgumentError -> false
  end

  defp holds(pid) do
    case :ets.whereis(__MODULE__) do
      :undefined -> []
      table -> :ets.lookup(table, pid)
    end
  rescue
    ArgumentError -> []
  end

  defp call(request) do
    GenServer.call(server(), request, :infinity)
  catch
    :exit, {reason, _call} when reason in [:killed, :noproc] -> call(request)
  end

  # The state is in ETS, because the VM collects a large heap on a dirty scheduler, which the
  # application may hold. Beside the public table of holds, a private one has these rows:
  #
  # | row | meaning |
  # |---|---|
  # | `{{:holder, holder}, monitor}` | a holder |
  # | `{{:hold, holder, pid, times}}` | one of its holds |
  # | `{{:server, pid}, status}` | a process that was asked to suspend: `:suspended`, `:serving` or `:pinned` |
  @impl true
  def init([]) do
    Scanner.exempt()
    Descendants.leave_application()
    :ets.new(__MODULE__, [:bag, :named_table, read_concurrency: true])
    {:ok, :ets.new(__MODULE__, [:ordered_set, :private])}
  end

  @impl true
  def handle_call({:hold, processes, times}, {holder, _tag}, table) do
    unless :ets.member(table, {:holder, holder}),
      do: :ets.insert(table, {{:holder, holder}, Process.monitor(holder)})

    for {pid, _tag} <- processes do
      :ets.insert(__MODULE__, {pid, holder, times})
      :ets.insert(table, {{:hold, holder, pid, times}})
    end

    for {pid, tag} when tag != nil <- processes do
      OTP.request_suspend(pid, {holder, tag})
      :ets.insert_new(table, {{:server, pid}, :suspended})
    end

    {:reply, :ok, table}
  end

  def handle_call(:release, {holder, _tag}, table), do: {:reply, release(table, holder), table}

  def handle_call({:pin, pid}, _from, table) do
    :erlang.monitor(:process, pid, tag: :pinned_down)
    put_status(table, pid, :pinned)
    {:reply, :ok, table}
  end

  def handle_call({:unpin, pid}, _from, table) do
    if :ets.member(__MODULE__, pid),
      do: put_status(table, pid, :suspended),
      else: wake(table, pid)

    {:reply, :ok, table}
  end

  # Only this process knows that a request to resume will follow.
  @impl true
  def handle_cast({:overtake, pid}, table) do
    if status(table, pid) == :suspended, do: OTP.suspend_ahead(pid)
    {:noreply, table}
  end

  @impl true
  def handle_info({:serve, pid, caller}, table) do
    if status(table, pid) == :suspended and may_serve?(pid, caller) do
      OTP.request_resume(pid)
      Process.send_after(self(), {:served, pid, caller}, @serve_time)
      put_status(table, pid, :serving)
    end

    {:noreply, table}
  end

  def handle_info({:served, pid, caller} = message, table) do
    cond do
      status(table, pid) != :serving ->
        :ok

      # The call is behind a backlog.
      may_serve?(pid, caller) ->
        Process.send_after(self(), message, @serve_time)

      true ->
        # It must not keep running until a holder has read the report.
        OTP.request_suspend(pid, {self(), :suspended})
        report_woken(pid)
        put_status(table, pid, :suspended)
    end

    {:noreply, table}
  end

  def handle_info({:DOWN, _monitor, :process, holder, _reason}, table) do
    pids = for {pid, _times} <- holds_of(table, holder), do: pid
    Descendants.kill_together(pids)
    # This waits for the signals, so that no call returns in between.
    Enum.each(pids, &Process.alive?/1)
    release(table, holder)
    {:noreply, table}
  end

  def handle_info({:pinned_down, _monitor, :process, pid, _reason}, table) do
    :ets.delete(table, {:server, pid})
    {:noreply, table}
  end

  def handle_info(_message, table), do: {:noreply, table}

  defp may_serve?(pid, caller) do
    case times(pid) do
      {settle_until, _deadline} ->
        System.monotonic_time(:millisecond) < settle_until and OTP.called_by?(pid, caller)

      nil ->
        false
    end
  end

  defp status(table, pid), do: Enum.find_value(:ets.lookup(table, {:server, pid}), &elem(&1, 1))
  defp put_status(table, pid, status), do: :ets.insert(table, {{:server, pid}, status})

  defp holds_of(table, holder),
    do: :ets.select(table, [{{{:hold, holder, :"$1", :"$2"}}, [], [{{:"$1", :"$2"}}]}])

  defp release(table, holder) do
    for {_key, monitor} <- :ets.take(table, {:holder, holder}), do: Process.demonitor(monitor)
    holds = holds_of(table, holder)

    for {pid, times} <- holds do
      :ets.delete(table, {:hold, holder, pid, times})
      :ets.delete_object(__MODULE__, {pid, holder, times})
    end

    for {pid, _times} <- holds,
        status(table, pid) in [:suspended, :serving] and not :ets.member(__MODULE__, pid),
        do: wake(table, pid)

    :ok
  end

  defp wake(table, pid) do
    :ets.delete(table, {:server, pid})
    OTP.request_resume(pid)
  end
end
