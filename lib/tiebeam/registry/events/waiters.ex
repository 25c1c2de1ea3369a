defmodule Tiebeam.Registry.Events.Waiters do
  @moduledoc false
  # The callers of `Tiebeam.Registry.await/3`, as part of the server's state. The server passes
  # their `:DOWN` messages, and `{:timeout, timer, {:await, monitor}}`, to `expire/2`, and
  # `{:continue_waiters, wakeup}` to `continue/2`.

  alias Tiebeam.Registry.Key

  # Maximum number of concurrent `await` calls. Each blocks a local process.
  @max_waiters 65_536

  # Maximum number of a name's waiters that get their reply in one server turn: about 1 ms of work.
  @batch 256

  # The rows are `{{key, number}, monitor, from, timer}` and `{monitor, {key, number}}`. Waiters are
  # numbered in their order of arrival, up to `last`.
  @enforce_keys [:table]
  defstruct @enforce_keys ++ [count: 0, last: 0]

  @type t :: %__MODULE__{table: :ets.table(), count: non_neg_integer, last: non_neg_integer}
  @type wakeup :: {key :: term, last :: non_neg_integer, reply :: term}
  @type name :: {scope :: atom, name :: term}

  @spec new :: t
  def new, do: %__MODULE__{table: :ets.new(__MODULE__, [:ordered_set, :private])}

  @spec add(t, name, GenServer.from(), timeout) :: t
  def add(%{count: count} = waiters, _name, from, _timeout) when count >= @max_waiters do
    GenServer.reply(from, {:error, {:too_many_waiters, @max_waiters}})
    waiters
  end

  def add(waiters, name, {caller, _tag} = from, timeout) do
    key = {Key.from_name(name), waiters.last + 1}
    monitor = Process.monitor(caller)
    timer = if timeout != :infinity, do: :erlang.start_timer(timeout, self(), {:await, monitor})
    :ets.insert(waiters.table, [{key, monitor, from, timer}, {monitor, key}])
    %{waiters | count: waiters.count + 1, last: waiters.last + 1}
  end

  @spec monitors?(t, reference) :: boolean
  def monitors?(waiters, monitor), do: :ets.member(waiters.table, monitor)

  @spec awaited?(t, name) :: boolean
  def awaited?(waiters, name),
    do: waiters.count > 0 and first(waiters, Key.from_name(name)) != nil

  @doc "Ends the wait of a caller that timed out or exited."
  @spec expire(t, monitor :: reference) :: t
  def expire(waiters, monitor), do: reply(waiters, monitor, {:error, :timeout})

  @doc "Replies to all that wait for a name."
  @spec wake(t, name, reply :: term) :: t
  def wake(waiters, name, reply),
    do: continue(waiters, {Key.from_name(name), waiters.last, reply})

  @doc "Replies to the next batch of waiters that `wake/3` has left."
  @spec continue(t, wakeup) :: t
  def continue(waiters, wakeup), do: continue(waiters, wakeup, @batch)

  defp continue(waiters, wakeup, 0) do
    send(self(), {:continue_waiters, wakeup})
    waiters
  end

  defp continue(waiters, {key, last, reply} = wakeup, remaining) do
    case first(waiters, key) do
      number when is_integer(number) and number <= last ->
        monitor = :ets.lookup_element(waiters.table, {key, number}, 2)
        waiters |> reply(monitor, reply) |> continue(wakeup, remaining - 1)

      _none_or_later ->
        waiters
    end
  end

  defp first(waiters, key),
    do: with({^key, number} <- :ets.next(waiters.table, {key, 0}), do: number, else: (_ -> nil))

  defp reply(%{table: table} = waiters, monitor, reply) do
    with [{_monitor, key}] <- :ets.take(table, monitor),
         [{_key, _monitor, from, timer}] <- :ets.take(table, key) do
      if timer, do: :erlang.cancel_timer(timer, async: true, info: false)
      Process.demonitor(monitor)
      GenServer.reply(from, reply)
      %{waiters | count: waiters.count - 1}
    else
      [] -> waiters
    end
  end
end
