defmodule Tiebeam.Registry.Policies do
  @moduledoc false
  # The conflict policies of local registrations, other than the default. They are kept in ETS,
  # for resolvers and for the replay after a server crash. A process has a policy only while it
  # holds the name or stands by for it.
  #
  # | row | meaning |
  # |---|---|
  # | `{{:choice, pid, scope, key}, on_conflict, resolve}` | a policy |
  # | `{{:standby, scope, key}, pid}` | this node's standby for a name |

  alias Tiebeam.Registry
  alias Tiebeam.Registry.{Key, Request, Scopes}

  @type table :: :ets.table()

  @spec get(table, pid, Scopes.key()) :: {Registry.on_conflict(), Registry.resolve()}
  def get(table, pid, name) do
    case :ets.lookup(table, key(pid, name)) do
      [{_key, on_conflict, resolve}] -> {on_conflict, resolve}
      [] -> {:notify, nil}
    end
  end

  @doc "Returns the names in a scope for which a process has a policy."
  @spec names(table, pid, scope :: atom) :: [Registry.name()]
  def names(table, pid, scope) do
    for [key] <- :ets.match(table, {{:choice, pid, scope, :"$1"}, :_, :_}), do: Key.to_name(key)
  end

  @spec put(table, pid, Request.conflict_policy() | nil) :: true
  def put(_table, _pid, nil), do: true

  def put(table, pid, {scope, name, on_conflict, resolve}),
    do: :ets.insert(table, {key(pid, {scope, name}), on_conflict, resolve})

  @spec delete(table, pid, Scopes.key()) :: true
  def delete(table, pid, name), do: :ets.delete(table, key(pid, name))

  @doc "Deletes the rows of a process that has exited."
  @spec delete_all(table, pid) :: :ok
  def delete_all(table, pid) do
    table
    |> :ets.match_object({{:choice, pid, :_, :_}, :_, :_})
    |> Enum.each(fn {{:choice, _pid, scope, key} = choice, on_conflict, _resolve} ->
      :ets.delete(table, choice)
      if on_conflict == :standby, do: :ets.delete_object(table, {{:standby, scope, key}, pid})
    end)
  end

  @doc "Returns the local process that stands by for a name."
  @spec standby(table, Scopes.key()) :: pid | nil
  def standby(table, name) do
    case :ets.lookup(table, standby_key(name)) do
      [{_key, pid}] -> pid
      [] -> nil
    end
  end

  @spec put_standby(table, pid, Scopes.key()) :: true
  def put_standby(table, pid, name), do: :ets.insert(table, {standby_key(name), pid})

  @doc "Records that a process no longer stands by. Keeps its policy."
  @spec delete_standby(table, pid, Scopes.key()) :: true
  def delete_standby(table, pid, name), do: :ets.delete_object(table, {standby_key(name), pid})

  @doc "Deletes all standbys with their policies."
  @spec clear_standbys(table) :: :ok
  def clear_standbys(table) do
    table
    |> :ets.match_object({{:standby, :_, :_}, :_})
    |> Enum.each(fn {{:standby, scope, key} = standby, pid} ->
      :ets.delete(table, {:choice, pid, scope, key})
      :ets.delete(table, standby)
    end)
  end

  defp key(pid, {scope, name}), do: {:choice, pid, scope, Key.from_name(name)}
  defp standby_key({scope, name}), do: {:standby, scope, Key.from_name(name)}
end
