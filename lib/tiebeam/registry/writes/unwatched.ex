defmodule Tiebeam.Registry.Writes.Unwatched do
  @moduledoc false
  # The server's fast path for table changes. If nothing is notified of a name or group, a change
  # to it is one table operation. Each function takes the leading run of such changes, and returns
  # the remaining ones.

  alias Tiebeam.{Codec, Native}
  alias Tiebeam.Registry.Events.Notifier
  alias Tiebeam.Registry.Key

  # Managers and caches follow Tiebeam's own names and groups.
  defguardp is_internal(name)
            when is_tuple(name) and tuple_size(name) > 0 and elem(name, 0) == :tiebeam

  @doc """
  Writes names of one scope, and deletes those of exited processes. Also returns the change in
  their number.
  """
  @spec write_names([Native.change()], atom, :ets.table(), notifier :: struct) ::
          {[Native.change()], integer}
  def write_names(changes, scope, table, notifier),
    do: write_names(changes, scope, table, Notifier.for_scope(notifier, scope), 0)

  defp write_names([change | rest] = changes, scope, table, notifier, count) do
    case write_name(change, scope, table, notifier) do
      nil -> {changes, count}
      difference -> write_names(rest, scope, table, notifier, count + difference)
    end
  end

  defp write_names([], _scope, _table, _notifier, count), do: {[], count}

  defp write_name({:registered, {{scope, name} = key, _, _, _} = row}, scope, table, notifier)
       when not is_internal(name) do
    if not Notifier.name_watched?(notifier, key) do
      :ets.insert(table, row)
      1
    end
  end

  defp write_name({:replaced, row, _previous}, scope, table, notifier),
    do: write_name({:registered, row}, scope, table, notifier) && 0

  # The exit has already deleted the conflict policies.
  defp write_name({:unregistered, {scope, name}, _pid, :exited}, scope, table, notifier) do
    with {:ok, name} when not is_internal(name) <- decode_name(name),
         key = {scope, name},
         false <- Notifier.name_watched?(notifier, key) do
      :ets.delete(table, key)
      -1
    else
      _watched -> nil
    end
  end

  defp write_name(_change, _scope, _table, _notifier), do: nil

  @doc "Inserts and deletes memberships of one scope."
  @spec write_members([Native.change()], atom, :ets.table(), notifier :: struct) ::
          [Native.change()]
  def write_members(changes, scope, groups, notifier) do
    notifier = Notifier.for_scope(notifier, scope)
    Enum.drop_while(changes, &write_member(&1, scope, groups, notifier))
  end

  defp write_member({:joined, {{scope, group}, pid, meta, node}}, scope, groups, notifier)
       when not is_internal(group) do
    not Notifier.group_watched?(notifier, scope, group) and
      :ets.insert(groups, {{scope, Key.from_name(group), pid}, meta, node})
  end

  defp write_member({:left, {scope, group}, pid, _reason}, scope, groups, notifier) do
    with {:ok, group} when not is_internal(group) <- decode_name(group),
         false <- Notifier.group_watched?(notifier, scope, group),
         {:ok, pid} <- Codec.decode(pid),
         do: :ets.delete(groups, {scope, Key.from_name(group), pid}),
         else: (_watched -> false)
  end

  defp write_member(_change, _scope, _groups, _notifier), do: false

  # Most names are binaries, and the NIF has validated them.
  defp decode_name(<<131, 109, _size::32, text::binary>>), do: {:ok, text}
  defp decode_name(bytes), do: Codec.decode(bytes)
end
