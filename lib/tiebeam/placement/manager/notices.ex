defmodule Tiebeam.Placement.Manager.Notices do
  @moduledoc false
  # Batches the runners' notices by key, so that one cause produces one log line.

  alias Tiebeam.Loss

  # Notices are collected until none has arrived for `@quiet_period`, but at most for `@max_delay`.
  # Both in milliseconds.
  @quiet_period 1_000
  @max_delay 10_000

  # Maximum number of items kept per key. The others are only counted.
  @max_items 5

  @typedoc "Empty between batches."
  @type t :: %{
          optional(:keys) => %{term => {count :: pos_integer, items :: [term]}},
          optional(:timer) => reference,
          optional(:deadline) => integer
        }

  @type report :: (key :: term, count :: pos_integer, items :: [term] -> term)

  @doc "Adds `added` notices. The caller receives `:flush_notices` when the batch is due."
  @spec add(t, key :: term, item :: term, added :: pos_integer) :: t
  def add(notices, key, item, added \\ 1) do
    if timer = notices[:timer], do: Process.cancel_timer(timer, async: true, info: false)
    now = System.monotonic_time(:millisecond)
    deadline = Map.get(notices, :deadline, now + @max_delay)
    due = min(now + @quiet_period, deadline)

    keys =
      Map.update(Map.get(notices, :keys, %{}), key, {added, [item]}, fn {count, items} ->
        {count + added, if(count < @max_items, do: [item | items], else: items)}
      end)

    timer = Process.send_after(self(), :flush_notices, due, abs: true)
    %{keys: keys, deadline: deadline, timer: timer}
  end

  @doc "Adds a notice to a manager's state."
  @spec note(state, key :: term, item :: term) :: state when state: map
  def note(state, key, item), do: %{state | notices: add(state.notices, key, item)}

  @doc "Adds the loss of a ring's states or casts to a manager's state."
  @spec lost(state, Loss.what(), non_neg_integer, Loss.cause(), slot :: term, String.t() | nil) ::
          state
        when state: map
  def lost(state, what, count, cause, slot, detail \\ nil)
  def lost(state, _what, 0, _cause, _slot, _detail), do: state

  def lost(state, what, count, cause, slot, detail),
    do: %{state | notices: add(state.notices, {:lost, what, cause}, {slot, detail}, count)}

  @spec flush(t, report | nil) :: t
  def flush(notices, report) do
    for {key, {count, items}} <- Map.get(notices, :keys, %{}),
        do: report.(key, count, Enum.reverse(items))

    %{}
  end
end
