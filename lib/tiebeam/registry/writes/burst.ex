defmodule Tiebeam.Registry.Writes.Burst do
  @moduledoc false
  # Decides when the cluster server takes a turn for the requests that it has batched: a group
  # commit. At its priority, it would take one for each caller, and send a message for each join.
  #
  # A batch waits for as many callers as the previous one had, or for a timer. It then waits for a
  # process of normal priority, which lets all runnable callers join it. A lone caller thus waits
  # for no timer, except once after a burst. Nor does a caller wait for others that are slower.

  import Tiebeam.OTP, only: :macros
  import Tiebeam.Registry.Writes.Request, only: :macros

  # Maximum delay of a request, in milliseconds.
  @max_delay 1

  # Maximum number of requests per batch: one turn's messages.
  @max_size 64

  # `callers` has those of the latest requests, newest first.
  defstruct size: 0, expected: 1, timer: nil, callers: []

  @doc "Counts a batched request. The server gets `:flush_batch` or `:burst_timeout` for it."
  @spec add(struct) :: {:wait | :full, struct}
  def add(%{size: size} = burst) when size + 1 >= @max_size, do: {:full, burst}

  def add(%{size: size} = burst) do
    if size + 1 == burst.expected, do: flush_after_callers()
    timer = burst.timer || Process.send_after(self(), :burst_timeout, @max_delay)
    {:wait, %{burst | size: size + 1, timer: timer}}
  end

  defp flush_after_callers do
    spawn(:erlang, :send, [self(), :flush_batch])
  rescue
    # The process table is full, so the timer ends the batch.
    SystemLimitError -> nil
  end

  @doc "Stops expecting the callers that did not come."
  @spec expire(struct) :: struct
  def expire(burst), do: %{burst | expected: 1}

  @doc "Ends the batch with a turn for these messages."
  @spec finish(struct, messages :: [term]) :: struct
  def finish(%{timer: nil} = burst, _messages), do: burst

  def finish(burst, messages) do
    Process.cancel_timer(burst.timer, async: true, info: false)
    batch = for gen_call({caller, _tag}, request(batch?: true)) <- messages, do: caller
    callers = Enum.take(Enum.reverse(batch, burst.callers), @max_size)
    %__MODULE__{expected: limit(max(burst.expected, length(batch)), callers), callers: callers}
  end

  # A caller that makes one in n requests can expect n callers in a batch.
  defp limit(1, _callers), do: 1

  defp limit(expected, callers) do
    most = callers |> Enum.frequencies() |> Map.values() |> Enum.max(fn -> 1 end)
    max(min(expected, div(length(callers), most)), 1)
  end
end
