defmodule Tiebeam.Registry.Verdicts do
  @moduledoc false
  # Running `:resolve` callbacks: `{process, timer}` by the process's monitor.

  # Maximum number of concurrent callbacks, one process each. In further conflicts, the older
  # registration wins.
  @max_verdicts 10_000

  # Callback timeout, in milliseconds. The core does not wait longer either.
  @timeout 5_000

  @type t :: %{reference => {pid, timer :: reference}}

  @doc """
  Calls a function in a separate process, which sends
  `{:resolved, id, :older | :younger | :neither}` to the caller.
  """
  @spec ask(t, id :: non_neg_integer, (-> pid | nil), older :: pid, younger :: pid) :: t
  def ask(verdicts, _id, _function, _older, _younger) when map_size(verdicts) >= @max_verdicts,
    do: verdicts

  def ask(verdicts, id, function, older, younger) do
    server = self()

    {process, monitor} =
      spawn_monitor(fn ->
        keep =
          Map.get(%{older => :older, younger => :younger, nil => :neither}, function.(), :older)

        send(server, {:resolved, id, keep})
      end)

    Map.put(
      verdicts,
      monitor,
      {process, :erlang.start_timer(@timeout, self(), {:verdict, monitor})}
    )
  end

  @doc "Kills a callback that timed out."
  @spec expire(t, reference) :: t
  def expire(verdicts, monitor) do
    with {process, _timer} <- verdicts[monitor], do: Process.exit(process, :kill)
    verdicts
  end

  @doc "Removes a callback whose process has exited."
  @spec ended(t, reference) :: t
  def ended(verdicts, monitor) do
    {{_process, timer}, verdicts} = Map.pop!(verdicts, monitor)
    :erlang.cancel_timer(timer, async: true, info: false)
    verdicts
  end
end
