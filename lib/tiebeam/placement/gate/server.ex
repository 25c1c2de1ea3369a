defmodule Tiebeam.Placement.Gate.Server do
  @moduledoc false
  # A standalone `Tiebeam.Placement.Gate` process, for a pool worker or a singleton's child. Exits
  # with the server.

  use GenServer

  alias Tiebeam.Placement.{Gate, Lease}

  @doc """
  Starts a gate for a server. Returns `nil` if there is neither a lease to check nor a mailbox to
  observe. The caller monitors the gate with the tag `{:gate_down, server}`.
  """
  @spec start(server :: pid, Lease.t() | nil) :: pid | nil
  def start(server, lease \\ nil) do
    observable? = Gate.supported?(server)

    if observable? or lease != nil do
      {:ok, gate} = GenServer.start(__MODULE__, Gate.new(server, lease, observable?: observable?))
      :erlang.monitor(:process, gate, tag: {:gate_down, server})
      gate
    end
  end

  @doc "Returns whether a gate with this exit reason left its server running."
  @spec crashed?(reason :: term) :: boolean
  def crashed?(reason), do: reason != :noproc and not match?({:shutdown, {:exited, _}}, reason)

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
  def init(gate) do
    Process.monitor(gate.server)
    {:ok, gate}
  end

  @impl true
  def handle_call({:drain, deadline}, _from, gate),
    do: {:reply, :ok, gate |> Gate.stop_admitting() |> Gate.drain(deadline)}

  def handle_call(request, from, gate), do: {:noreply, Gate.handle_call(gate, request, from)}

  @impl true
  def handle_info({:DOWN, _monitor, :process, server, reason}, %{server: server} = gate),
    do: {:stop, {:shutdown, {:exited, reason}}, gate}

  def handle_info(message, gate), do: {:noreply, Gate.handle_info(gate, message)}

  @impl true
  def terminate(_reason, gate), do: Gate.close(gate)
end
