defmodule Tiebeam.Registry.Events.UnsentEvents do
  @moduledoc false
  # Records each event for subscribers before its row is written, until it has been sent. A server
  # can be killed between the two, and the next one then sends the event.
  #
  # The rows are `{{:unsent_event, order, scope, name, pid}, event, last}`, in the table of members.
  # `last` is the metadata that the event removes or overwrites.

  alias Tiebeam.Registry.{Key, Scopes}
  alias Tiebeam.Table

  @spec put(members :: :ets.table(), event :: tuple, last :: term) :: true
  def put(members, event, last), do: :ets.insert(members, {key(event), event, last})

  @doc "Returns an event's last metadata: as recorded, or else from the row that it will change."
  @spec last_metadata(Tiebeam.name(), members :: :ets.table(), event :: tuple) :: term
  def last_metadata(cluster, members, event) do
    case :ets.lookup(members, key(event)) do
      [{_key, _event, last}] -> last
      [] -> current_metadata(cluster, event)
    end
  end

  @doc "Returns the metadata of the row that an event is about to change."
  @spec current_metadata(Tiebeam.name(), event :: tuple) :: term
  def current_metadata(cluster, {change, scope, group, pid, _detail})
      when change in [:joined, :rejoined, :left],
      do:
        with(
          [{_key, meta, _owner}] <- membership(cluster, scope, group, pid),
          do: meta,
          else: ([] -> nil)
        )

  def current_metadata(cluster, event),
    do: with({_pid, meta} <- holder(cluster, elem(event, 1), elem(event, 2)), do: meta)

  @spec delete(members :: :ets.table(), event :: tuple) :: true
  def delete(members, event), do: :ets.delete(members, key(event))

  @doc "Passes the events whose change the tables show to `send`, and deletes all of them."
  @spec flush(Tiebeam.name(), send :: (event :: tuple, last :: term -> term)) :: :ok
  def flush(cluster, send) do
    members = Table.members_of(cluster)

    for {key, event, last} <-
          :ets.match_object(members, {{:unsent_event, :_, :_, :_, :_}, :_, :_}) do
      if shown?(cluster, event), do: send.(event, last)
      :ets.delete(members, key)
    end

    :ok
  end

  # A name that changes hands is removed before it is added.
  defp key(event) do
    order = Map.get(%{unregistered: 0, left: 1}, elem(event, 0), 2)
    {:unsent_event, order, elem(event, 1), Key.from_name(elem(event, 2)), elem(event, 3)}
  end

  defp shown?(cluster, {:unregistered, scope, name, pid, _reason}),
    do: not match?({^pid, _meta}, holder(cluster, scope, name))

  defp shown?(cluster, {:left, scope, group, pid, _reason}),
    do: membership(cluster, scope, group, pid) == []

  defp shown?(cluster, {change, scope, group, pid, meta}) when change in [:joined, :rejoined],
    do: match?([{_key, ^meta, _owner}], membership(cluster, scope, group, pid))

  defp shown?(cluster, event),
    do: holder(cluster, elem(event, 1), elem(event, 2)) === {elem(event, 3), elem(event, 4)}

  # A pending claim gets its event when it is replayed.
  defp holder(cluster, scope, name) do
    case Scopes.lookup(cluster, {scope, name}) do
      [{_key, pid, meta, owner}] when is_atom(owner) -> {pid, meta}
      _none -> nil
    end
  end

  defp membership(cluster, scope, group, pid),
    do: :ets.lookup(Table.groups_of(cluster), {scope, Key.from_name(group), pid})
end
