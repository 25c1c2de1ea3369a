defmodule Tiebeam.Net.Relay do
  @moduledoc false
  # Talks to the processes of one node on behalf of its owner, in order. Sending, monitoring and
  # demonitoring all block while the connection is busy, for a minute if the peer is frozen. A
  # relay exits with its owner, and opens a connection only for `:forward`.
  #
  # | to the relay | report | meaning |
  # |---|---|---|
  # | `{:signal, message}` | | send this to the peer |
  # | `{:forward, pid, message, {atomics, index, bytes}}` | | send this, then subtract its size |
  # | | `{tag, :failed, {:down, reason}}` | the peer has exited, or is disconnected |
  # | `{:call, id, pid, request}` | `{tag, :answered, {id, reply}}` or `{tag, :failed, id}` | call a process |
  # | `{:cancel, ids}` | | these replies are no longer needed |
  # | `:done` | | fail the pending calls, and exit |

  use GenServer

  import Tiebeam.OTP, only: :macros

  # `calls` maps the ids of pending calls to their monitors, and vice versa.
  @enforce_keys [:owner, :peer, :report_to, :tag]
  defstruct @enforce_keys ++ [calls: %{}]

  @doc "Starts a relay for the caller. Reports go to `report_to`, the caller or an alias of it."
  @spec start(peer :: pid | nil, report_to :: pid | reference, tag :: term) :: pid
  def start(peer, report_to, tag) do
    state = %__MODULE__{owner: self(), peer: peer, report_to: report_to, tag: tag}
    {:ok, relay} = GenServer.start(__MODULE__, state)
    relay
  end

  @doc "Waits until a relay has sent its queued messages. Exits if the relay does."
  @spec flush(pid) :: :ok
  def flush(relay), do: GenServer.call(relay, :flush, :infinity)

  @impl true
  def init(state), do: {:ok, state, {:continue, :monitor}}

  @impl true
  def handle_call(:flush, _from, state), do: {:reply, :ok, state}

  @impl true
  def handle_continue(:monitor, %{peer: peer} = state) do
    Tiebeam.Descendants.Scanner.exempt()
    Process.monitor(state.owner)

    cond do
      peer == nil -> :ok
      node(peer) in [node() | Node.list(:connected)] -> Process.monitor(peer)
      true -> report(state, :failed, {:down, :noconnection})
    end

    {:noreply, state}
  end

  @impl true
  def handle_info({:signal, message}, state) do
    Process.send(state.peer, message, [:noconnect])
    {:noreply, state}
  end

  def handle_info({:forward, pid, message, {atomics, index, bytes}}, state) do
    send(pid, message)
    :atomics.sub(atomics, index, bytes)
    {:noreply, state}
  end

  def handle_info({:call, id, receiver, request}, state) do
    monitor = Process.monitor(receiver)
    # The monitor reports a lost connection.
    Process.send(receiver, gen_call({self(), monitor}, request), [:noconnect])
    {:noreply, %{state | calls: Map.merge(state.calls, %{monitor => id, id => monitor})}}
  end

  def handle_info({:cancel, ids}, state), do: {:noreply, Enum.reduce(ids, state, &remove(&2, &1))}

  def handle_info(:done, state) do
    for {id, monitor} when is_reference(monitor) <- state.calls, do: report(state, :failed, id)
    {:stop, :normal, state}
  end

  def handle_info({monitor, reply}, %{calls: calls} = state) when is_map_key(calls, monitor) do
    report(state, :answered, {calls[monitor], reply})
    {:noreply, remove(state, calls[monitor])}
  end

  def handle_info({:DOWN, monitor, :process, _receiver, _reason}, %{calls: calls} = state)
      when is_map_key(calls, monitor) do
    report(state, :failed, calls[monitor])
    {:noreply, remove(state, calls[monitor])}
  end

  def handle_info({:DOWN, _monitor, :process, owner, _reason}, %{owner: owner} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, _monitor, :process, peer, reason}, %{peer: peer} = state) do
    report(state, :failed, {:down, reason})
    {:noreply, state}
  end

  def handle_info(_message, state), do: {:noreply, state}

  defp report(state, outcome, detail), do: send(state.report_to, {state.tag, outcome, detail})

  defp remove(state, id) do
    {monitor, calls} = Map.pop(state.calls, id)
    if monitor, do: Process.demonitor(monitor)
    %{state | calls: Map.delete(calls, monitor)}
  end
end
