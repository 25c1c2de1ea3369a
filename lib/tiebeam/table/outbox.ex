defmodule Tiebeam.Table.Outbox do
  @moduledoc false
  # The counters of a cluster's outbox, for the metrics and the status. They outlast both the
  # outbox and the cluster's tables.

  @type t :: :atomics.atomics_ref()

  @messages 1
  @dropped 2

  @doc "Returns the counters to a starting outbox. What a killed one held counts as dropped."
  @spec open(Tiebeam.name()) :: t
  def open(cluster) do
    key = {__MODULE__, cluster}

    counters =
      :persistent_term.get(key, nil) || tap(:atomics.new(2, []), &:persistent_term.put(key, &1))

    add_dropped(counters, :atomics.exchange(counters, @messages, 0))
    counters
  end

  @spec put_messages(t, non_neg_integer) :: :ok
  def put_messages(counters, count), do: :atomics.put(counters, @messages, count)

  @spec add_dropped(t, non_neg_integer) :: :ok
  def add_dropped(counters, count), do: :atomics.add(counters, @dropped, count)

  @spec get(Tiebeam.name()) :: %{messages: non_neg_integer, dropped: non_neg_integer}
  def get(cluster) do
    case :persistent_term.get({__MODULE__, cluster}, nil) do
      nil ->
        %{messages: 0, dropped: 0}

      counters ->
        %{messages: :atomics.get(counters, @messages), dropped: :atomics.get(counters, @dropped)}
    end
  end
end
