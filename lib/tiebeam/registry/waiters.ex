defmodule Tiebeam.Registry.Waiters do
  @moduledoc false
  # The callers of `Tiebeam.Registry.await/3`, as part of the server's state. The server passes
  # their `:DOWN` messages, and `{:timeout, timer, {:await, monitor}}`, to `expire/2`.

  alias Tiebeam.Registry.Key

  # Maximum number of concurrent `await` calls. Each blocks a local process.
  @max_waiters 65_536

  # The rows are `{{key, monitor}, from, timer}` and `{monitor, key}`.
  @enforce_keys [:table]
  defstruct @enforce_keys ++ [count: 0]

  @type t :: %__MODULE__{table: :ets.table(), count: non_neg_integer}
  @type name :: {scope :: atom, name :: term}

  @spec new :: t
  def new, do: %__MODULE__{table: :ets.new(__MODULE__, [:ordered_set, :private])}

  @spec add(t, name, GenServer.from(), timeout) :: t
  def add(%{count: count} = waiters, _name, from, _timeout) when count >= @max_waiters do
    GenServer.reply(from, {:error, {:too_many_waiters, @max_waiters}})
    waiters
  end

  def add(waiters, name, {caller, _tag} = from, timeout) do
    {key, monitor} = {Key.from_name(name), Process.monitor(caller)}
    timer = if timeout != :infinity, do: :erlang.start_timer(timeout, self(), {:await, monitor})
    :ets.insert(waiters.table, [{{key, monitor}, from, timer}, {monitor, key}])
    %{waiters | count: waiters.count + 1}
  end

  @spec monitors?(t, reference) :: boolean
  def monitors?(waiters, monitor), do: :ets.member(waiters.table, monitor)

  @spec awaited?(t, name) :: boolean
  def awaited?(waiters, name), do: first(waiters, name) != nil

  @doc "Ends the wait of a caller that timed out or exited."
  @spec expire(t, monitor :: reference) :: t
  def expire(waiters, monitor), do: reply(waiters, monitor, {:error, :timeout})

  @doc "Replies to all that wait for a name."
  @spec wake(t, name, reply :: term) :: t
  def wake(waiters, name, reply) do
    case first(waiters, name) do
      nil -> waiters
      monitor -> waiters |> reply(monitor, reply) |> wake(name, reply)
    end
  end

  defp first(%{count: 0}, _name), do: nil

  defp first(waiters, name) do
    key = Key.from_name(name)
    with {^key, monitor} <- :ets.next(waiters.table, {key, 0}), do: monitor, else: (_other -> nil)
  end

  defp reply(%{table: table} = waiters, monitor, reply) do
    with [{_monitor, key}] <- :ets.take(table, monitor),
         [{_key, from, timer}] <- :ets.take(table, {key, monitor}) do
      if timer, do: :erlang.cancel_timer(timer, async: true, info: false)
      Process.demonitor(monitor)
      GenServer.reply(from, reply)
      %{waiters | count: waiters.count - 1}
    else
      [] -> waiters
    end
  end
end
