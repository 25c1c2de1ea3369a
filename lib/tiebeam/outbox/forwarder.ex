defmodule Tiebeam.Outbox.Forwarder do
  @moduledoc false
  # Forwards outbox messages to the processes on one node. Sending, monitoring and demonitoring
  # all block while the connection is busy, for a minute if the peer is frozen. Each node has its
  # own forwarder, so that it cannot delay the others.
  #
  # The outbox receives `{life, {:answered, copy, reply}}` or `{life, {:failed, copy}}` for each
  # copy that it has not cancelled. `tag` is the tag passed to `start_link/1`.

  use GenServer

  # `calls` maps in-flight copies to their receiver's monitor, and vice versa.
  @enforce_keys [:outbox, :tag]
  defstruct @enforce_keys ++ [calls: %{}]

  @doc "Starts a forwarder, linked to the calling outbox."
  @spec start_link(tag :: term) :: pid
  def start_link(tag) do
    {:ok, forwarder} = GenServer.start_link(__MODULE__, {self(), tag})
    forwarder
  end

  @doc "Delivers a copy to a process on the forwarder's node."
  @spec call(pid, copy :: non_neg_integer, receiver :: pid, request :: term) :: :ok
  def call(forwarder, copy, receiver, request),
    do: GenServer.cast(forwarder, {:call, copy, receiver, request})

  @doc "Cancels copies whose replies are no longer needed."
  @spec cancel(pid, [copy :: non_neg_integer]) :: :ok
  def cancel(forwarder, copies), do: GenServer.cast(forwarder, {:cancel, copies})

  @doc "Stops the forwarder after its queued requests. Calls that are still pending then fail."
  @spec stop(pid) :: :ok
  def stop(forwarder), do: GenServer.cast(forwarder, :stop)

  @impl true
  def init({outbox, tag}) do
    # Otherwise forwarders would outlive an outbox that exits normally.
    Process.flag(:trap_exit, true)
    {:ok, %__MODULE__{outbox: outbox, tag: tag}}
  end

  @impl true
  def handle_cast({:call, copy, receiver, request}, state) do
    monitor = Process.monitor(receiver)
    # The monitor reports a lost connection.
    Process.send(receiver, {:"$gen_call", {self(), monitor}, request}, [:noconnect])
    {:noreply, %{state | calls: Map.merge(state.calls, %{monitor => copy, copy => monitor})}}
  end

  def handle_cast({:cancel, copies}, state),
    do: {:noreply, Enum.reduce(copies, state, &remove_call(&2, &1))}

  def handle_cast(:stop, state) do
    for {copy, monitor} when is_reference(monitor) <- state.calls,
        do: report(state, {:failed, copy})

    {:stop, :normal, state}
  end

  @impl true
  def handle_info({monitor, reply}, %{calls: calls} = state) when is_map_key(calls, monitor) do
    copy = calls[monitor]
    report(state, {:answered, copy, reply})
    {:noreply, remove_call(state, copy)}
  end

  def handle_info({:DOWN, monitor, :process, _receiver, _reason}, %{calls: calls} = state)
      when is_map_key(calls, monitor) do
    copy = calls[monitor]
    report(state, {:failed, copy})
    {:noreply, remove_call(state, copy)}
  end

  def handle_info(_message, state), do: {:noreply, state}

  defp report(%{outbox: outbox, tag: tag}, outcome), do: send(outbox, {tag, outcome})

  defp remove_call(state, copy) do
    {monitor, calls} = Map.pop(state.calls, copy)
    if monitor, do: Process.demonitor(monitor, [:flush])
    %{state | calls: Map.delete(calls, monitor)}
  end
end
