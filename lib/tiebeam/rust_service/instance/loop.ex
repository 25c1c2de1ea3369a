defmodule Tiebeam.RustService.Instance.Loop do
  @moduledoc false
  # The receive loop of an `Instance`. It passes requests and replies through the `Channel`, and
  # returns for anything else.
  #
  # It writes when its mailbox is empty, or after a batch of messages. It never waits for more.

  alias Tiebeam.RustService.Channel
  alias Tiebeam.RustService.Channel.{BusyPoll, Frame}

  # Maximum number of messages before a write, and of replies before their callers may run.
  @batch 16

  # How long to wait for a full socket, in milliseconds.
  @write_delay 2

  # The reductions of a time slice.
  @time_slice 4_000

  # `frames` is the rest of the last packet. `budget` counts the messages down to the next write.
  defstruct poll: nil, frames: [], budget: @batch

  @type t :: %__MODULE__{poll: BusyPoll.t() | nil, frames: [Frame.t()], budget: integer}

  @doc "Runs until there is another message, or `{:frame, frame}` for one that is no reply."
  @spec run(t, Channel.t()) :: {event :: term, t, Channel.t()}
  def run(loop, channel), do: route(loop.frames, channel, loop.poll, loop.budget - 1)

  defp await(channel, poll, budget, _timeout) when budget <= 0 do
    {_status, channel, poll} = flush(channel, poll)
    await(channel, poll, @batch, 0)
  end

  defp await(channel, poll, budget, timeout) do
    receive do
      {:request, id, call, frame} ->
        await(Channel.request(channel, id, call, frame), poll, budget - 1, 0)

      {:tcp, _socket, packet} ->
        route(Frame.split(packet), channel, BusyPoll.received(poll), budget - 1)

      message ->
        return(message, [], channel, poll, budget)
    after
      timeout -> idle(channel, poll)
    end
  end

  defp idle(channel, poll) do
    {status, channel, poll} = flush(channel, poll)

    case BusyPoll.next(poll) do
      # A scheduler checks its sockets between time slices.
      :poll ->
        :erlang.bump_reductions(@time_slice)
        await(channel, poll, @batch, 0)

      {:sleep, poll} ->
        await(channel, poll, @batch, if(status == :full, do: @write_delay, else: :infinity))
    end
  end

  defp flush(channel, poll) do
    case Channel.flush(channel) do
      {:written, channel} when map_size(channel.calls) > 0 ->
        {:written, channel, BusyPoll.sent(poll)}

      # Replies that are already in the mailbox come first.
      {:closed, channel} ->
        send(self(), {:tcp_closed, channel.socket})
        {:closed, channel, poll}

      {status, channel} ->
        {status, channel, poll}
    end
  end

  # If all callers travelled in one packet, the VM and the service would take turns sleeping. So
  # half of them run, and their next requests are written, before the others get their replies. A
  # busy VM has other work for that time.
  defp route(frames, channel, poll, budget) do
    count =
      if match?([_, _ | _], frames) and BusyPoll.idle_vm?(),
        do: min(div(map_size(channel.calls) + 1, 2), @batch),
        else: length(frames)

    route(frames, count, channel, poll, budget)
  end

  defp route([], _count, channel, poll, budget), do: await(channel, poll, budget, 0)

  defp route(frames, 0, channel, poll, _budget) when map_size(channel.calls) > 0 do
    :erlang.yield()
    take_requests(frames, channel, poll, @batch)
  end

  defp route([frame | frames], count, channel, poll, budget) do
    case Channel.deliver(channel, frame) do
      nil -> return({:frame, frame}, frames, channel, poll, budget)
      channel -> route(frames, count - 1, channel, poll, budget)
    end
  end

  # A request must not overtake the cancellation or the adoption that its caller sent before.
  defp take_requests(frames, channel, poll, budget) when budget > 0 do
    receive do
      {:request, id, call, frame} ->
        take_requests(frames, Channel.request(channel, id, call, frame), poll, budget - 1)

      message when elem(message, 0) in [:signal, :adopt] ->
        return(message, frames, channel, poll, budget)
    after
      0 -> take_requests(frames, channel, poll, 0)
    end
  end

  defp take_requests(frames, channel, poll, 0) do
    {_status, channel, poll} = flush(channel, poll)
    route(frames, channel, poll, @batch)
  end

  defp return(event, frames, channel, poll, budget),
    do: {event, %__MODULE__{poll: poll, frames: frames, budget: budget}, channel}
end
