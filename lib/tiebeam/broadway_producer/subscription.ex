defmodule Tiebeam.BroadwayProducer.Subscription do
  @moduledoc false
  # The consumer side of GenStage's protocol, which a producer stage cannot speak itself. Sends
  # `{pid, events}` to the process that started it.

  use GenServer

  @retry_delay 1_000

  @spec start_link(pid() | {atom(), node()}) :: GenServer.on_start()
  def start_link(source), do: GenServer.start_link(__MODULE__, {source, self()})

  @spec ask(pid(), pos_integer()) :: :ok
  def ask(subscription, demand), do: GenServer.cast(subscription, {:ask, demand})

  @doc "Cancels the subscription, and returns once the last events were forwarded."
  @spec drain(pid()) :: :ok
  def drain(subscription), do: GenServer.call(subscription, :drain, :infinity)

  @impl true
  def init({source, owner}) do
    # Stop with the owner, even if it exits normally.
    Process.flag(:trap_exit, true)
    send(self(), :subscribe)
    {:ok, %{source: source, owner: owner, tag: nil, demand: 0, drain: nil}}
  end

  @impl true
  def handle_cast({:ask, demand}, state) do
    if state.tag && !state.drain, do: request(state, {:ask, demand})
    {:noreply, %{state | demand: state.demand + demand}}
  end

  @impl true
  def handle_call(:drain, from, %{tag: nil} = state), do: {:reply, :ok, %{state | drain: from}}

  def handle_call(:drain, from, state) do
    request(state, {:cancel, :shutdown})
    {:noreply, %{state | drain: from}}
  end

  @impl true
  def handle_info(:subscribe, %{drain: nil} = state) do
    state = %{state | tag: Process.monitor(state.source)}
    request(state, {:subscribe, nil, []})
    if state.demand > 0, do: request(state, {:ask, state.demand})
    {:noreply, state}
  end

  def handle_info({:"$gen_consumer", _from, events}, state) when is_list(events) do
    send(state.owner, {self(), events})
    {:noreply, %{state | demand: state.demand - length(events)}}
  end

  def handle_info({:"$gen_consumer", {_, tag}, {:cancel, _}}, %{tag: tag} = state),
    do: unsubscribed(state)

  def handle_info({:DOWN, tag, _, _, _}, %{tag: tag} = state), do: unsubscribed(state)
  def handle_info(_message, state), do: {:noreply, state}

  defp unsubscribed(state) do
    Process.demonitor(state.tag, [:flush])
    if state.drain, do: GenServer.reply(state.drain, :ok)
    Process.send_after(self(), :subscribe, @retry_delay)
    {:noreply, %{state | tag: nil}}
  end

  defp request(state, request) do
    send(state.source, {:"$gen_producer", {self(), state.tag}, request})
    :ok
  end
end
