defmodule Tiebeam.Outbox.Courier do
  @moduledoc false
  # Forwards outbox messages to the processes on one node. Sending, monitoring and demonitoring
  # all block while the connection is busy, for a minute if the peer is frozen. Each node has its
  # own forwarder, so that it cannot delay the others.
  #
  # The outbox receives `{life, {:answered, copy, reply}}` or `{life, {:failed, copy}}` for each
  # copy that it has not cancelled. `life` is the tag passed to `start_link/1`.

  use GenServer

  # `calls` maps in-flight copies to their receiver's monitor, and vice versa.
  @enforce_keys [:outbox, :life]
  defstruct @enforce_keys ++ [calls: %{}]

  @doc "Starts a forwarder, linked to the calling outbox."
  @spec start_link(life :: term) :: pid
  def start_link(life) do
    {:ok, courier} = GenServer.start_link(__MODULE__, {self(), life})
    courier
  end

  @doc "Delivers a copy to a process on the forwarder's node."
  @spec call(pid, copy :: non_neg_integer, receiver :: pid, request :: term) :: :ok
  def call(courier, copy, receiver, request),
    do: GenServer.cast(courier, {:call, copy, receiver, request})

  @doc "Cancels copies whose replies are no longer needed."
  @spec hang_up(pid, [copy :: non_neg_integer]) :: :ok
  def hang_up(courier, copies), do: GenServer.cast(courier, {:hang_up, copies})

  @doc "Stops the forwarder after its queued requests. Calls that are still pending then fail."
  @spec stop(pid) :: :ok
  def stop(courier), do: GenServer.cast(courier, :stop)

  @impl true
  def init({outbox, life}) do
    # Otherwise forwarders would outlive an outbox that exits normally.
    Process.flag(:trap_exit, true)
    {:ok, %__MODULE__{outbox: outbox, life: life}}
  end

  @impl true
  def handle_cast({:call, copy, receiver, request}, state) do
    monitor = Process.monitor(receiver)
    # The monitor reports a lost connection.
    Process.send(receiver, {:"$gen_call", {self(), monitor}, request}, [:noconnect])
    {:noreply, %{state | calls: Map.merge(state.calls, %{monitor => copy, copy => monitor})}}
  end

  def handle_cast({:hang_up, copies}, state),
    do: {:noreply, Enum.reduce(copies, state, &ended(&2, &1))}

  def handle_cast(:stop, state) do
    for {copy, monitor} when is_reference(monitor) <- state.calls,
        do: tell(state, {:failed, copy})

    {:stop, :normal, state}
  end

  @impl true
  def handle_info({monitor, reply}, %{calls: calls} = state) when is_map_key(calls, monitor) do
    copy = calls[monitor]
    tell(state, {:answered, copy, reply})
    {:noreply, ended(state, copy)}
  end

  def handle_info({:DOWN, monitor, :process, _receiver, _reason}, %{calls: calls} = state)
      when is_map_key(calls, monitor) do
    copy = calls[monitor]
    tell(state, {:failed, copy})
    {:noreply, ended(state, copy)}
  end

  def handle_info(_message, state), do: {:noreply, state}

  defp tell(%{outbox: outbox, life: life}, outcome), do: send(outbox, {life, outcome})

  defp ended(state, copy) do
    {monitor, calls} = Map.pop(state.calls, copy)
    if monitor, do: Process.demonitor(monitor, [:flush])
    %{state | calls: Map.delete(calls, monitor)}
  end
end
