defmodule Tiebeam.Services.Topics do
  @moduledoc false
  # Decides which topics `Tiebeam.Services.Cache` holds, and which have to be scanned. A topic is
  # cached from its first watch until the last watch of its scope ends. `Tiebeam.Services.Watches`
  # runs the scans, which load, update or delete a topic's services.

  alias Tiebeam.Services.{Cache, WatchTable}

  # Maximum number of idle topics per scope. Beyond it, caching the whole scope is cheaper.
  @max_idle 1024

  # These run for every watch and every change.
  @compile {:inline, count: 3, idle?: 2, scan: 2, watched?: 2}

  # - `counts`: the number of watches per scope.
  # - `idle`: per watched scope, the topics that stay cached without a watch, for the next one.
  # - `scans`: the topics that are being reread, each with its cursor. `loading` holds those whose
  #   watchers have yet to get their first list.
  @enforce_keys [:table]
  defstruct @enforce_keys ++ [counts: %{}, idle: %{}, scans: %{}, loading: %{}]

  @type t :: %__MODULE__{}

  @doc "Returns whether a scope has a watch."
  defguard is_watched(topics, scope) when is_map_key(topics.counts, scope)

  @doc "Returns whether any topic has yet to be scanned."
  defguard is_scanning(topics) when map_size(topics.scans) > 0

  @doc """
  Takes over what a crashed server has cached, given the scope of each watch. The crash may have
  interrupted the deletion of a scope without watches, so those are scanned too.
  """
  @spec new(Cache.t(), scopes :: [atom]) :: t
  def new(cache, scopes) do
    topics = %__MODULE__{table: cache.table, counts: Enum.frequencies(scopes)}
    topics |> refresh() |> scan_scopes(Cache.scopes(cache))
  end

  @doc "Counts a new watch, before it is added to `Tiebeam.Services.WatchTable`."
  @spec acquire(t, Cache.topic()) :: t
  def acquire(topics, {scope, _name} = topic) do
    topics = %{topics | counts: count(topics.counts, scope, 1)}

    if cached?(topics, topic),
      do: topics,
      else: scan(%{topics | loading: Map.put(topics.loading, topic, true)}, topic)
  end

  @doc "Stops counting a watch, after it was removed from `Tiebeam.Services.WatchTable`."
  @spec release(t, Cache.topic()) :: t
  def release(topics, {scope, _name} = topic) do
    topics = %{topics | counts: count(topics.counts, scope, -1)}
    {idle, others} = Map.pop(topics.idle, scope, %{})

    cond do
      not is_watched(topics, scope) ->
        Enum.reduce([topic | Map.keys(idle)], %{topics | idle: others}, &scan(&2, &1))

      cached?(topics, topic) ->
        topics

      map_size(idle) < @max_idle ->
        %{topics | idle: Map.put(others, scope, Map.put(idle, topic, true))}

      true ->
        scan(%{topics | idle: Map.put(others, scope, %{{scope, :any} => true})}, {scope, :any})
    end
  end

  defp count(counts, scope, by) do
    case Map.get(counts, scope, 0) + by do
      0 -> Map.delete(counts, scope)
      count -> Map.put(counts, scope, count)
    end
  end

  defp cached?(%{table: table} = topics, {scope, _name} = topic),
    do: idle?(topics, topic) or watched?(table, topic) or watched?(table, {scope, :any})

  defp idle?(topics, {scope, _name} = topic) do
    case topics.idle do
      %{^scope => idle} -> is_map_key(idle, topic) or is_map_key(idle, {scope, :any})
      %{} -> false
    end
  end

  defp watched?(table, topic), do: WatchTable.count(table, topic) > 0

  # ---- rereading services

  @typedoc "Whether a scope has watches without a name, and whether it has any with one."
  @opaque demand :: {nameless? :: boolean, named? :: boolean}

  @doc "Returns what `action/4` needs to know about a scope. A scan reads it once per chunk."
  @spec demand(t, scope :: atom) :: demand
  def demand(topics, scope) do
    nameless = WatchTable.count(topics.table, {scope, :any})
    {nameless > 0, Map.get(topics.counts, scope, 0) > nameless}
  end

  @doc """
  Returns how to reread the services of a group: `:delete` if they are not cached, `:update` if a
  watcher needs their changes, and otherwise `:load`.
  """
  @spec action(t, demand, scope :: atom, group :: term) :: :delete | :load | :update
  def action(topics, {nameless?, named?}, scope, group) do
    name = {scope, {:name, group}}
    by_name? = named? and watched?(topics.table, name)

    cond do
      nameless? and not is_map_key(topics.loading, {scope, :any}) -> :update
      by_name? and not is_map_key(topics.loading, name) -> :update
      nameless? or by_name? or idle?(topics, name) -> :load
      true -> :delete
    end
  end

  # ---- scans

  @doc "Starts a scan of each watched scope."
  @spec refresh(t) :: t
  def refresh(topics), do: scan_scopes(topics, Map.keys(topics.counts))

  defp scan_scopes(topics, scopes), do: Enum.reduce(scopes, topics, &scan(&2, {&1, :any}))

  defp scan(topics, topic), do: %{topics | scans: Map.put(topics.scans, topic, nil)}

  @doc """
  Advances one of the scans. Returns the keys to reread with their scope, and the number of rows
  read, or else that the scan has ended.
  """
  @spec continue_scan(t, Cache.t()) ::
          {scope :: atom, [Cache.key()], read :: pos_integer, t} | {:ended, t}
  def continue_scan(topics, cache) do
    {{scope, _name} = topic, cursor, _others} = :maps.next(:maps.iterator(topics.scans))

    case Cache.next(cache, topic, cursor) do
      # A scope without watches only needs its cached services deleted.
      {keys, read, {source, _} = cursor} when source == :cached or is_watched(topics, scope) ->
        {scope, keys, read, %{topics | scans: %{topics.scans | topic => cursor}}}

      _ended ->
        scans = Map.delete(topics.scans, topic)
        {:ended, %{topics | scans: scans, loading: Map.delete(topics.loading, topic)}}
    end
  end
end
