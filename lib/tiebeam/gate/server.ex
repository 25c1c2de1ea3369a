defmodule Tiebeam.Gate.Server do
  @moduledoc false
  # A standalone `Tiebeam.Gate` process, for a pool worker or a singleton's child. Exits with the
  # server.

  use GenServer

  alias Tiebeam.Gate

  @doc "Starts a gate for a server. Returns `nil` if the server does not support one."
  @spec start(server :: pid) :: pid | nil
  def start(server) do
    if Gate.supported?(server) do
      {:ok, gate} = GenServer.start(__MODULE__, server)
      gate
    end
  end

  @doc """
  Stops forwarding, and waits for at most `timeout` milliseconds until the server has answered.
  Later callers wait until the server has exited, and then retry.
  """
  @spec drain(pid | nil, timeout :: non_neg_integer) :: :ok
  def drain(nil, _timeout), do: :ok

  def drain(gate, timeout) do
    GenServer.call(gate, {:drain, System.monotonic_time(:millisecond) + timeout}, timeout)
  catch
    :exit, _reason -> :ok
  end

  @impl true
  def init(server) do
    Process.monitor(server)
    {:ok, {:open, Gate.new(server)}}
  end

  @impl true
  def handle_call({:drain, deadline}, _from, {_status, gate}),
    do: {:reply, :ok, {:drained, Gate.drain(gate, deadline)}}

  def handle_call(request, from, {:open, gate}),
    do: {:noreply, {:open, Gate.handle_call(gate, request, from)}}

  def handle_call(_request, _from, state), do: {:noreply, state}

  @impl true
  def handle_info(
        {:DOWN, _monitor, :process, server, reason},
        {_status, %{server: server}} = state
      ),
      do: {:stop, {:shutdown, {:exited, reason}}, state}

  def handle_info(message, {status, gate}),
    do: {:noreply, {status, Gate.handle_info(gate, message)}}

  @impl true
  def terminate(_reason, {_status, gate}), do: Gate.close(gate)
end
