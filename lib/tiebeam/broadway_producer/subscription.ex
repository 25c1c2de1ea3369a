defmodule Tiebeam.BroadwayProducer.Subscription do
  @moduledoc false
  # The consumer side of GenStage's protocol, which a producer stage cannot speak itself. Sends
  # `{pid, events}` to the process that started it.

  use GenServer

  require Logger

  @retry_delay 1_000

  # How long a drain waits for a silent source, in milliseconds. A live one confirms within a round
  # trip, and a frozen one must not use up the pipeline's shutdown time.
  @drain_timeout 2_000

  @spec start_link(pid() | {atom(), node()}) :: GenServer.on_start()
  def start_link(source), do: GenServer.start_link(__MODULE__, {source, self()})

  @spec ask(pid(), pos_integer()) :: :ok
  def ask(subscription, demand), do: GenServer.cast(subscription, {:ask, demand})

  @doc "Cancels the subscription, and returns the last events. Only its owner may call this."
  @spec drain(pid()) :: [term()]
  def drain(subscription) do
    GenServer.cast(subscription, :drain)
    last_events(subscription)
  end

  # The owner keeps the time, because a send to a frozen node can suspend the subscription.
  defp last_events(subscription) do
    receive do
      {^subscription, :drained} -> []
      {^subscription, events} -> events ++ last_events(subscription)
    after
      @drain_timeout ->
        Logger.warning(
          "the source of a Tiebeam.BroadwayProducer did not confirm the cancellation within " <>
            "#{@drain_timeout} ms; events that it has yet to deliver may be lost"
        )

        []
    end
  end

  @impl true
  def init({source, owner}) do
    # Stop with the owner, even if it exits normally.
    Process.flag(:trap_exit, true)
    send(self(), :subscribe)

    # `demand` is what the owner still wants, and `batch` its first demand. `asked` is what the
    # source still owes, or `nil` before a subscription's first request.
    {:ok,
     %{
       source: source,
       owner: owner,
       tag: nil,
       demand: 0,
       batch: nil,
       asked: nil,
       draining?: false
     }}
  end

  @impl true
  def handle_cast({:ask, demand}, state),
    do:
      {:noreply,
       request_events(%{state | demand: state.demand + demand, batch: state.batch || demand})}

  def handle_cast(:drain, state) do
    if state.tag,
      do: request(state, {:cancel, :shutdown}),
      else: send(state.owner, {self(), :drained})

    {:noreply, %{state | draining?: true}}
  end

  @impl true
  def handle_info(:subscribe, %{draining?: false} = state) do
    state = %{state | tag: Process.monitor(state.source)}
    request(state, {:subscribe, nil, []})
    {:noreply, request_events(state)}
  end

  def handle_info({:"$gen_consumer", _from, events}, state) when is_list(events) do
    send(state.owner, {self(), events})
    count = length(events)
    # The owner buffers events beyond its demand.
    demand = max(state.demand - count, 0)
    {:noreply, %{state | demand: demand, asked: state.asked && state.asked - count}}
  end

  def handle_info({:"$gen_consumer", {_, tag}, {:cancel, _}}, %{tag: tag} = state),
    do: unsubscribed(state)

  def handle_info({:DOWN, tag, _, _, _}, %{tag: tag} = state), do: unsubscribed(state)
  def handle_info(_message, state), do: {:noreply, state}

  defp unsubscribed(state) do
    Process.demonitor(state.tag, [:flush])
    if state.draining?, do: send(state.owner, {self(), :drained})
    Process.send_after(self(), :subscribe, @retry_delay)
    {:noreply, %{state | tag: nil, asked: nil}}
  end

  # A GenStage producer takes the first request for the maximum, and warns about larger ones. So
  # each subscription begins with a full batch, and never asks for more at once.
  defp request_events(state) do
    asked = state.asked || 0

    if state.tag && not state.draining? && state.demand > asked do
      count = if state.asked, do: min(state.demand - asked, state.batch), else: state.batch
      request(state, {:ask, count})
      request_events(%{state | asked: asked + count})
    else
      state
    end
  end

  defp request(state, request) do
    send(state.source, {:"$gen_producer", {self(), state.tag}, request})
    :ok
  end
end
