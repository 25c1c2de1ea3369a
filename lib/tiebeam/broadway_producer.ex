defmodule Tiebeam.BroadwayProducer do
  @moduledoc """
  A Broadway producer that relays the events of a GenStage producer on another node.

      producer: [module: {Tiebeam.BroadwayProducer, from: {:orders, :"rust@127.0.0.1"}}]

  The required option `:from` is the remote producer: a pid or `{name, node}`.

  Each event becomes the `data` of a message, and is not acknowledged. If the remote producer
  exits or is unreachable, this one resubscribes every second. On graceful shutdown, it cancels
  the subscription and emits the events in flight. It stops waiting for them once the remote
  producer has been silent for two seconds.
  """

  # Broadway is not a dependency, so neither its behaviour nor its struct is known here.

  alias Tiebeam.BroadwayProducer.Subscription

  @doc false
  @spec init(keyword()) :: {:producer, pid()}
  def init(opts) do
    {:ok, subscription} = Subscription.start_link(Keyword.fetch!(opts, :from))
    {:producer, subscription}
  end

  @doc false
  @spec handle_demand(pos_integer(), pid()) :: {:noreply, [], pid()}
  def handle_demand(demand, subscription) do
    Subscription.ask(subscription, demand)
    {:noreply, [], subscription}
  end

  @doc false
  @spec handle_info(term(), pid()) :: {:noreply, [struct()], pid()}
  def handle_info({subscription, events}, subscription) when is_list(events),
    do: {:noreply, messages(events), subscription}

  def handle_info(_message, subscription), do: {:noreply, [], subscription}

  @doc false
  @spec prepare_for_draining(pid()) :: {:noreply, [struct()], pid()}
  def prepare_for_draining(subscription),
    do: {:noreply, messages(Subscription.drain(subscription)), subscription}

  defp messages(events) do
    acknowledger = {Broadway.NoopAcknowledger, nil, nil}
    Enum.map(events, &struct!(Broadway.Message, data: &1, acknowledger: acknowledger))
  end
end
