defmodule Tiebeam.RustService.Log.Pacer do
  @moduledoc false
  # Delays a burst of log entries. Beyond its burst limit, a `:logger` handler drops everything,
  # including errors and the application's own entries.
  #
  # The pacers of a class share one budget across all services of the VM. Those that have delayed
  # entries divide it evenly, so that a busy service does not starve the others. The class
  # `:final` is reserved for services that are stopping, which cannot wait for a running one.

  # Percentages of the log handlers' burst limit. The rest is left to the application.
  @shares [errors: 20, others: 42, drops: 3, final: 10]

  # The duration of a budget, in milliseconds.
  @window 250

  # Maximum number of delayed entries: several seconds' worth with the default handler. Less
  # severe entries leave room for warnings.
  @max_delayed 2_000
  @max_delayed_below_warning 1_500

  # The average size that these limits allow, in bytes. Larger entries reach them sooner.
  @average_bytes 8_192

  # The shared counters of a class: entries logged, and busy pacers in even and odd windows.
  @logged 1
  @busy 2

  # `total` is the budget of the class per window, and `budget` what this pacer may still use.
  @enforce_keys [:class]
  defstruct [
    :class,
    total: :infinity,
    budget: :infinity,
    delayed: :queue.new(),
    size: 0,
    bytes: 0
  ]

  @type class :: :errors | :others | :drops | :final
  @type entry :: {Logger.level(), binary, metadata :: keyword}
  @type t :: %__MODULE__{
          class: class,
          total: pos_integer | :infinity,
          budget: non_neg_integer | :infinity,
          delayed: :queue.queue(entry),
          size: non_neg_integer,
          bytes: non_neg_integer
        }

  @doc "Returns a pacer for each class."
  @spec all() :: %{class => t}
  def all, do: Map.new(@shares, fn {class, _percent} -> {class, %__MODULE__{class: class}} end)

  @doc "Returns the interval at which to call `refill/1`, in milliseconds."
  @spec window() :: pos_integer
  def window, do: @window

  @doc "Logs an entry, or delays it. Returns `:full` if it is dropped."
  @spec log(t, entry) :: t | :full
  def log(pacer, {level, _message, _metadata} = entry) do
    cond do
      Logger.compare_levels(level, Logger.level()) == :lt ->
        pacer

      max(pacer.size, div(pacer.bytes, @average_bytes)) < max_delayed(level) ->
        log_or_delay(pacer, entry)

      true ->
        :full
    end
  end

  defp log_or_delay(pacer, {level, message, metadata} = entry) do
    cond do
      pacer.budget == :infinity ->
        Logger.bare_log(level, message, metadata)
        pacer

      pacer.budget > 0 and increment(counters(pacer), @logged, now()) <= pacer.total ->
        Logger.bare_log(level, message, metadata)
        %{pacer | budget: pacer.budget - 1}

      true ->
        delay(%{pacer | budget: 0}, entry)
    end
  end

  defp delay(%{delayed: delayed, size: size, bytes: bytes} = pacer, entry) do
    bytes = bytes + :erlang.external_size(entry)
    %{pacer | delayed: :queue.in(entry, delayed), size: size + 1, bytes: bytes}
  end

  defp max_delayed(level) do
    if Logger.compare_levels(level, :warning) == :lt,
      do: @max_delayed_below_warning,
      else: @max_delayed
  end

  @doc "Returns the delayed entries, oldest first."
  @spec delayed(t) :: [entry]
  def delayed(pacer), do: :queue.to_list(pacer.delayed)

  @doc "Replaces the delayed entries."
  @spec put_delayed(t, [entry]) :: t
  def put_delayed(pacer, entries),
    do: Enum.reduce(entries, %{pacer | delayed: :queue.new(), size: 0, bytes: 0}, &delay(&2, &1))

  @doc "Begins a window, and logs the delayed entries that fit."
  @spec refill(t) :: t
  def refill(pacer) do
    totals =
      for %{config: %{burst_limit_enable: true} = config} <- :logger.get_handler_config(),
          %{burst_limit_max_count: count, burst_limit_window_time: time} <- [config],
          do: max(div(@shares[pacer.class] * count * @window, 100 * max(time, @window)), 1)

    total = Enum.min([:infinity | totals])
    budget = if total == :infinity, do: total, else: max(div(total, count_busy(pacer)), 1)
    empty = %__MODULE__{class: pacer.class, total: total, budget: budget}
    Enum.reduce(delayed(pacer), empty, &log_or_delay(&2, &1))
  end

  # Counts this pacer in the current window, and returns the count of the previous one.
  defp count_busy(%{size: 0}), do: 1

  defp count_busy(pacer) do
    {counters, now} = {counters(pacer), now()}
    increment(counters, @busy + rem(now, 2), now)
    max(count(:atomics.get(counters, @busy + rem(now + 1, 2)), now - 1), 1)
  end

  # A counter holds its window in the high bits, so that it needs no process to reset it.
  defp increment(counters, index, window) do
    old = :atomics.get(counters, index)
    window = max(window, Bitwise.bsr(old, 24))
    count = count(old, window) + 1

    case :atomics.compare_exchange(counters, index, old, Bitwise.bsl(window, 24) + count) do
      :ok -> count
      _changed -> increment(counters, index, window)
    end
  end

  defp count(value, window),
    do: if(Bitwise.bsr(value, 24) == window, do: Bitwise.band(value, 0xFFFFFF), else: 0)

  defp now do
    uptime = System.monotonic_time() - :erlang.system_info(:start_time)
    div(System.convert_time_unit(uptime, :native, :millisecond), @window)
  end

  # If several pacers create the counters at once, all use the last one's from then on.
  defp counters(%{class: class} = pacer) do
    with nil <- :persistent_term.get({__MODULE__, class}, nil) do
      :persistent_term.put({__MODULE__, class}, :atomics.new(3, signed: false))
      counters(pacer)
    end
  end
end
