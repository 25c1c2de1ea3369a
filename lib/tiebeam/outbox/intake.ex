defmodule Tiebeam.Outbox.Intake do
  @moduledoc false
  # Receives the offers of stopping peers for an outbox, under a name that is the same on all
  # nodes. It also keeps a reply from blocking the outbox on a busy connection.

  use GenServer

  alias Tiebeam.Outbox.Wire
  alias Tiebeam.Table

  # In milliseconds. The cluster may start later, or the previous intake may still have the name.
  @register_delay 200

  @doc "Starts the intake of the calling outbox. It exits with the outbox."
  @spec start_link(Tiebeam.name()) :: pid
  def start_link(cluster) do
    {:ok, intake} = GenServer.start_link(__MODULE__, %{cluster: cluster, outbox: self()})
    intake
  end

  @impl true
  def init(state) do
    Process.monitor(state.outbox)
    {:ok, register(state)}
  end

  @impl true
  def handle_call(request, _from, state) do
    case Wire.read_offer(request) do
      {:ok, continued?, messages} ->
        {:reply, GenServer.call(state.outbox, {:adopt, continued?, messages}, :infinity), state}

      :error ->
        {:reply, nil, state}
    end
  catch
    :exit, _reason -> {:stop, :normal, state}
  end

  @impl true
  def handle_info(:register, state), do: {:noreply, register(state)}

  def handle_info({:DOWN, _monitor, :process, outbox, _reason}, %{outbox: outbox} = state),
    do: {:stop, :normal, state}

  def handle_info(_message, state), do: {:noreply, state}

  defp register(state) do
    Process.register(self(), Wire.intake(Table.process(state.cluster)))
    state
  rescue
    ArgumentError ->
      Process.send_after(self(), :register, @register_delay)
      state
  end
end
