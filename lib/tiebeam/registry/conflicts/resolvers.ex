defmodule Tiebeam.Registry.Conflicts.Resolvers do
  @moduledoc false
  # Running `:resolve` callbacks: `{process, timer}` by the process's monitor.

  # Maximum number of concurrent callbacks, one process each. In further conflicts, the older
  # registration wins.
  @max_resolvers 10_000

  # Callback timeout, in milliseconds. The core does not wait longer either.
  @timeout 5_000

  @type t :: %{reference => {pid, timer :: reference}}

  @doc """
  Calls a function in a separate process, which sends
  `{:resolved, id, :older | :younger | :neither}` to the caller.
  """
  @spec start(t, id :: non_neg_integer, (-> pid | nil), older :: pid, younger :: pid) :: t
  def start(resolvers, _id, _function, _older, _younger)
      when map_size(resolvers) >= @max_resolvers,
      do: resolvers

  def start(resolvers, id, function, older, younger) do
    server = self()

    {process, monitor} =
      spawn_monitor(fn ->
        winner =
          Map.get(%{older => :older, younger => :younger, nil => :neither}, function.(), :older)

        send(server, {:resolved, id, winner})
      end)

    Map.put(
      resolvers,
      monitor,
      {process, :erlang.start_timer(@timeout, self(), {:resolver, monitor})}
    )
  end

  @doc "Kills a callback that timed out."
  @spec expire(t, reference) :: t
  def expire(resolvers, monitor) do
    with {process, _timer} <- resolvers[monitor], do: Process.exit(process, :kill)
    resolvers
  end

  @doc "Removes a callback whose process has exited."
  @spec handle_down(t, reference) :: t
  def handle_down(resolvers, monitor) do
    {{_process, timer}, resolvers} = Map.pop!(resolvers, monitor)
    :erlang.cancel_timer(timer, async: true, info: false)
    resolvers
  end
end
