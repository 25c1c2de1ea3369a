defmodule Tiebeam.Descendants.Suspension do
  @moduledoc false
  # Suspends a child and its descendants between messages, as release handling does. Runs in the
  # child's `Tiebeam.Placement.Runner` or `Tiebeam.Registry.Guard`.
  #
  # A callback may need the processes that its own process has started, so they are suspended one
  # generation at a time. A process that handles no system messages, such as a task, has to exit
  # instead. Tasks come first, because they may need a server of their own generation.

  alias Tiebeam.Descendants.Scanner
  alias Tiebeam.OTP

  # How long an idle server has to reply if it is asked at or after the deadline, in milliseconds.
  @min_wait 10

  @typedoc "The processes found so far, and whether each was asked to suspend."
  @type t :: %{pid => boolean}

  @typedoc """
  `:busy` means that at the deadline something still ran, or owned a port or a socket. A message
  for the caller ends the attempt early.
  """
  @type outcome :: :suspended | :busy | {:message, term}

  @doc "Suspends `child` and all descendants. `deadline` is in monotonic milliseconds."
  @spec suspend(child :: pid | nil, server? :: boolean, owner :: pid | nil, deadline :: integer) ::
          {outcome, t}
  def suspend(child, server?, owner, deadline) do
    first = for pid <- List.wrap(child), into: %{}, do: {pid, server? or OTP.suspendable?(pid)}
    suspend(first, %{}, %{child: child, owner: owner, deadline: deadline})
  end

  defp suspend(generation, known, context) do
    known = Map.merge(known, generation)
    pending = Map.new(generation, &request/1)

    with :suspended <- await(pending, context) do
      {found, owns_port?} = Scanner.scan([self() | Map.keys(known)])

      case next_generation(Map.reject(found, fn {pid, _origins} -> OTP.file?(pid) end)) do
        next when next != %{} -> suspend(next, known, context)
        # A port can only be closed, so this waits for the lease or the deadline.
        _none when owns_port? -> {await(%{port: nil}, context), known}
        _none -> {:suspended, known}
      end
    else
      outcome -> {outcome, known}
    end
  end

  defp next_generation(found) do
    oldest = for {pid, origins} <- found, not Enum.any?(origins, &is_map_key(found, &1)), do: pid

    case Enum.split_with(oldest, &OTP.suspendable?/1) do
      {servers, []} -> Map.from_keys(servers, true)
      {_servers, tasks} -> Map.from_keys(tasks, false)
    end
  end

  defp request({pid, suspendable?}) do
    monitor = Process.monitor(pid)
    if suspendable?, do: OTP.request_suspend(pid, monitor)
    {monitor, if(suspendable?, do: pid)}
  end

  defp await(pending, context), do: await(pending, context, false)
  defp await(pending, _context, _overdue?) when pending == %{}, do: :suspended

  defp await(pending, %{child: child, owner: owner} = context, overdue?) do
    remaining = max(context.deadline - System.monotonic_time(:millisecond), @min_wait)

    receive do
      {command, _argument} = message when command in [:resume, :release] ->
        abort(pending, {:message, message})

      {:EXIT, pid, _reason} = message when pid in [child, owner] ->
        abort(pending, {:message, message})

      {monitor, :ok} when is_map_key(pending, monitor) ->
        Process.demonitor(monitor, [:flush])
        await(Map.delete(pending, monitor), context)

      {:DOWN, monitor, :process, _pid, _reason} when is_map_key(pending, monitor) ->
        await(Map.delete(pending, monitor), context)
    after
      if(overdue?, do: 0, else: remaining) ->
        # Waking thousands of idle children can take longer than the margin. A server may also
        # reply during this check, so the mailbox is read once more.
        if overdue?,
          do: abort(pending, :busy),
          else: await(pending, context, not Enum.all?(Map.values(pending), &starved?/1))
    end
  end

  defp starved?(server), do: server != nil and OTP.starved?(server)

  defp abort(pending, outcome) do
    for {monitor, _pid} when is_reference(monitor) <- pending,
        do: Process.demonitor(monitor, [:flush])

    outcome
  end

  @doc "Resumes the processes, including those that have yet to handle the request to suspend."
  @spec resume(t) :: :ok
  def resume(processes) do
    for {pid, true} <- processes, do: OTP.request_resume(pid)
    :ok
  end
end
