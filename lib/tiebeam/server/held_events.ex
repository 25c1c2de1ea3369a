defmodule Tiebeam.Server.HeldEvents do
  @moduledoc false
  # Holds the event of a member's departure back until its names and memberships are deleted, which
  # takes many turns for a large node. Later events queue behind it, to keep their order. Nothing
  # else waits: neither the table of members, nor leader and key events.
  #
  # The queue is in the table of members, so that the next server sends it after a crash.

  alias Tiebeam.{Event, Table}

  # Maximum number of held events. One more releases them all, because none may be lost.
  @max_held 4_096

  @enforce_keys [:table, :count]
  defstruct @enforce_keys ++ [purging?: false]

  @type t :: %__MODULE__{table: :ets.table(), count: non_neg_integer, purging?: boolean}

  @spec new(Tiebeam.name()) :: t
  def new(cluster) do
    table = Table.members_of(cluster)
    %__MODULE__{table: table, count: :ets.select_count(table, spec(true))}
  end

  @doc "Adds events for the next server to send."
  @spec hold(Tiebeam.name(), [Event.t()]) :: true
  def hold(cluster, events) do
    held = new(cluster)

    rows =
      for {event, index} <- Enum.with_index(events, held.count), do: {{:held_event, index}, event}

    :ets.insert(held.table, rows)
  end

  @doc "Adds an event. Returns the events to send now."
  @spec add(t, Event.t()) :: {[Event.t()], t}
  def add(held, event) when held.count >= @max_held do
    {events, held} = take(held)
    {events ++ [event], held}
  end

  def add(held, event) do
    if held.count > 0 or (held.purging? and departure?(event)) do
      :ets.insert(held.table, {{:held_event, held.count}, event})
      {[], %{held | count: held.count + 1}}
    else
      {[event], held}
    end
  end

  @doc "Records whether rows of departed members remain. Returns the events to send now."
  @spec set_purging(t, boolean) :: {[Event.t()], t}
  def set_purging(held, true), do: {[], %{held | purging?: true}}
  def set_purging(held, false), do: take(%{held | purging?: false})

  defp departure?({:member, change, _member}), do: change in [:down, :left]
  defp departure?(_event), do: false

  defp take(held) do
    events = :ets.select(held.table, spec(:"$1"))
    :ets.select_delete(held.table, spec(true))
    {events, %{held | count: 0}}
  end

  defp spec(result), do: [{{{:held_event, :_}, :"$1"}, [], [result]}]
end
