defmodule Tiebeam.Outbox.Courier do
  @moduledoc false
  # Calls the processes of one node with the messages of an outbox. Whoever sends to a node, or begins or ends a monitor there, stands
  # still while the link is busy: for a minute if the node is frozen. So each node has a courier of its own, and waits for no other.
  #
  # The outbox gets `{life, {:answered, copy, reply}}` or `{life, {:failed, copy}}` for each copy that it has not taken back; `life` is the
  # term that the courier was started with.

  use GenServer

  # `calls` has the copies under way by the monitor of their receiver, and also the monitors by copy.
  @enforce_keys [:outbox, :life]
  defstruct @enforce_keys ++ [calls: %{}]

  @doc "Starts a courier for the calling process, and links to it."
  @spec start_link(life :: term) :: pid
  def start_link(life) do
    {:ok, courier} = GenServer.start_link(__MODULE__, {self(), life})
    courier
  end

  @doc "Calls a process of the courier's node with a copy of a message."
  @spec call(pid, copy :: non_neg_integer, receiver :: pid, request :: term) :: :ok
  def call(courier, copy, receiver, request),
    do: GenServer.cast(courier, {:call, copy, receiver, request})

  @doc "Takes copies back, to whose answers nobody listens any more."
  @spec hang_up(pid, [copy :: non_neg_integer]) :: :ok
  def hang_up(courier, copies), do: GenServer.cast(courier, {:hang_up, copies})

  @doc "Ends a courier after everything that it was told before. Calls that have no answer then have failed."
  @spec stop(pid) :: :ok
  def stop(courier), do: GenServer.cast(courier, :stop)

  @impl true
  def init({outbox, life}) do
    # Otherwise an outbox that ends normally would leave its couriers behind.
    Process.flag(:trap_exit, true)
    {:ok, %__MODULE__{outbox: outbox, life: life}}
  end

  @impl true
  def handle_cast({:call, copy, receiver, request}, state) do
    monitor = Process.monitor(receiver)
    # If the connection is gone, the monitor says so.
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
