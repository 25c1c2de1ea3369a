defmodule Tiebeam.RustService.BusyPoll do
  @moduledoc false
  # Decides whether a caller polls for its reply. Waking a scheduler takes longer than a quick
  # method, so polling pays while replies come soon and no other process needs the CPU.

  # The moving average of the time until a reply, in microseconds.
  @opaque t :: :atomics.atomics_ref()

  # Maximum time for which a caller polls, in microseconds.
  @max_time 90

  @doc """
  Returns `nil` if polling would take the CPU from the service. `cpus` is the number that the
  service may use, which a CPU quota lowers.
  """
  @spec new(pos_integer) :: t | nil
  def new(cpus) do
    available = with :unknown <- :erlang.system_info(:logical_processors_available), do: cpus
    if cpus > 1 and cpus >= available and System.schedulers_online() > 1, do: :atomics.new(1, [])
  end

  @doc "Calls `poll` while it returns `{:error, :timeout}`, and then, or instead, `wait`."
  @spec run(t | nil, (-> result), (-> result)) :: result when result: term
  def run(nil, _poll, wait), do: wait.()

  def run(average, poll, wait) do
    {start, recent} = {now(), :atomics.get(average, 1)}

    result =
      if recent <= @max_time and :erlang.statistics(:total_run_queue_lengths) == 0,
        do: poll(poll, wait, start + @max_time),
        else: wait.()

    # Two slow replies in a row stop the polling.
    :atomics.put(average, 1, div(3 * recent + min(now() - start, 3 * @max_time), 4))
    result
  end

  defp poll(poll, wait, deadline) do
    with {:error, :timeout} <- poll.(),
         do: if(now() < deadline, do: poll(poll, wait, deadline), else: wait.())
  end

  defp now, do: :erlang.monotonic_time(:microsecond)
end
