defmodule Tiebeam.Placement.Manager.Notices do
  @moduledoc false
  # Batches the runners' notices by key, so that one cause produces one log line.

  # How long notices are collected, in milliseconds.
  @window 1_000

  # Maximum number of items kept per key. The others are only counted.
  @max_items 5

  @type t :: %{(key :: term) => {count :: pos_integer, items :: [term]}}
  @type report :: (key :: term, count :: pos_integer, items :: [term] -> term)

  @doc "Adds a notice. The caller receives `:flush_notices` when the batch is due."
  @spec add(t, key :: term, item :: term) :: t
  def add(notices, key, item) do
    if notices == %{}, do: Process.send_after(self(), :flush_notices, @window)

    Map.update(notices, key, {1, [item]}, fn {count, items} ->
      {count + 1, if(count < @max_items, do: [item | items], else: items)}
    end)
  end

  @spec flush(t, report | nil) :: t
  def flush(notices, report) do
    for {key, {count, items}} <- notices, do: report.(key, count, Enum.reverse(items))
    %{}
  end
end
