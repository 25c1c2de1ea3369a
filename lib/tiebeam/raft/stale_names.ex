defmodule Tiebeam.Raft.StaleNames do
  @moduledoc false
  # The strong names that subscribers knew before the server restarted. The new core may start
  # from a Raft snapshot, and then never reports the release of a name that the snapshot lacks.
  #
  # Each name has a row `{{:stale, key}, token, pid, meta}` in the table of committed data, until
  # the new core reports its claim or a later one, or has caught up. The rows survive another crash.

  alias Tiebeam.Registry.Key

  @type change :: {:registered | :unregistered, name :: term, pid, meta :: term}

  @doc "Empties the table, but remembers its strong names. Returns whether there are any."
  @spec clear_table(:ets.table()) :: boolean
  def clear_table(table) do
    row = {{{{:stale, :"$1"}}, :"$2", :"$3", :"$4"}}

    for key <- [{:name, :"$1"}, {:unlisted, {:name, :"$1"}}] do
      spec = [{{key, :"$2", :"$3", :"$4"}, [{:is_pid, :"$3"}], [row]}]
      :ets.insert(table, :ets.select(table, spec))
    end

    :ets.select_delete(table, [{{{:stale, :_}, :_, :_, :_}, [], [false]}, {:_, [], [true]}])
    :ets.first(table) != :"$end_of_table"
  end

  @doc "Handles a claim that the new core reports. Returns the changes that must precede it."
  @spec claimed(:ets.table(), name :: term, token :: pos_integer, pid | nil) :: [change]
  def claimed(table, name, token, holder) do
    case :ets.lookup(table, {:stale, Key.from_name(name)}) do
      # A replay of the log may report earlier holders first.
      [{key, known, pid, meta}] when token >= known ->
        :ets.delete(table, key)
        if pid == holder, do: [], else: [{:unregistered, name, pid, meta}]

      _other ->
        []
    end
  end

  @doc "Removes the remaining names once the new core has caught up, and returns their changes."
  @spec take(:ets.table()) :: [change]
  def take(table) do
    table
    |> :ets.match_object({{:stale, :_}, :_, :_, :_})
    |> Enum.flat_map(fn {{:stale, key} = stale, _token, pid, meta} ->
      :ets.delete(table, stale)
      name = Key.to_name(key)

      case :ets.lookup(table, {:name, key}) do
        # In another Raft group, the next holder may have a lower token.
        [{_key, _token, holder, its_meta}] when is_pid(holder) ->
          [{:unregistered, name, pid, meta}, {:registered, name, holder, its_meta}]

        _free ->
          [{:unregistered, name, pid, meta}]
      end
    end)
  end
end
