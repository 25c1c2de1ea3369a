defmodule Tiebeam.RustService.LogPacer do
  @moduledoc false
  # Delays a burst of log entries. Beyond its burst limit, a `:logger` handler drops everything,
  # including errors and the application's own entries.

  require Logger

  # Maximum number of delayed entries: several seconds' worth with the default handler.
  @max_delayed 1_500

  @enforce_keys [:percent]
  defstruct [:percent, budget: :infinity, delayed: :queue.new(), size: 0]

  @type entry :: {Logger.level(), binary, metadata :: keyword}
  @type t :: %__MODULE__{
          percent: 1..100,
          budget: non_neg_integer | :infinity,
          delayed: :queue.queue(entry),
          size: non_neg_integer
        }

  @doc "Logs an entry, or delays it. Returns `:full` if it is dropped."
  @spec log(t, entry) :: t | :full
  def log(pacer, {level, message, metadata} = entry) do
    cond do
      pacer.budget == :infinity ->
        Logger.bare_log(level, message, metadata)
        pacer

      Logger.compare_levels(level, Logger.level()) == :lt ->
        pacer

      pacer.budget > 0 ->
        Logger.bare_log(level, message, metadata)
        %{pacer | budget: pacer.budget - 1}

      pacer.size < @max_delayed ->
        %{pacer | delayed: :queue.in(entry, pacer.delayed), size: pacer.size + 1}

      true ->
        :full
    end
  end

  @doc "Begins a window of this many milliseconds, and logs the delayed entries that fit."
  @spec refill(t, window :: pos_integer) :: t
  def refill(pacer, window) do
    budgets =
      for %{config: %{burst_limit_enable: true} = config} <- :logger.get_handler_config(),
          %{burst_limit_max_count: count, burst_limit_window_time: time} <- [config],
          do: max(div(pacer.percent * count * window, 100 * max(time, window)), 1)

    empty = %__MODULE__{percent: pacer.percent, budget: Enum.min([:infinity | budgets])}
    pacer.delayed |> :queue.to_list() |> Enum.reduce(empty, &log(&2, &1))
  end
end
