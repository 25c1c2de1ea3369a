defmodule Tiebeam.Services.Cache do
  @moduledoc false
  # The services of the cached topics, and the log of changes that some watch has yet to get.
  # `Tiebeam.Services.Watches` writes both. They are in a table that survives a crash of the server.
  #
  # | row | meaning |
  # |---|---|
  # | `{{:service, scope, group, pid}, service, mask}` | a service, as of the latest change |
  # | `{{:change, index}, change, bytes}` | a change |
  # | `{:head, index}` | the index of the latest change |

  alias Tiebeam.Registry.Key
  alias Tiebeam.Services.{Filter, Mask}
  alias Tiebeam.{Service, Table}

  # Maximum number of keys per step of a scan.
  @chunk 64

  # The log has the changes after `tail`, up to `head`. `bytes` is their size.
  @enforce_keys [:cluster, :table, :groups, :head, :tail, :bytes]
  defstruct @enforce_keys

  @type t :: %__MODULE__{}

  @typedoc "A key of the group table."
  @type key :: {scope :: atom, group :: term, pid}

  @typedoc "The services of a scope: all of them, or those of one group."
  @type topic :: {scope :: atom, :any | {:name, group :: term}}

  @typedoc "The position of a scan, or `nil` at its start."
  @type cursor :: {:cached | :missing | :all, continuation :: term} | nil

  @typedoc "`nil` is no service. The mask has the bits of both services."
  @type change :: {scope :: atom, previous :: Service.t() | nil, Service.t() | nil, Mask.t()}
  @type entry :: {index :: pos_integer, change}

  @doc "Returns the narrowest topic that has all services that match a filter."
  @spec topic(Filter.t()) :: topic
  def topic(%Filter{scope: scope, name: :any}), do: {scope, :any}
  def topic(%Filter{scope: scope, name: {:name, name}}), do: {scope, {:name, Key.from_name(name)}}

  @doc "Returns the topics that have the services of a group."
  @spec topics(scope :: atom, group :: term) :: [topic]
  def topics(scope, group), do: [{scope, :any}, {scope, {:name, group}}]

  defp group_pattern({_scope, :any}), do: :_
  defp group_pattern({_scope, {:name, group}}), do: group

  @spec new(Tiebeam.name()) :: t
  def new(cluster) do
    table = table(cluster)
    head = head(table)
    sizes = :ets.select(table, [{{{:change, :_}, :_, :"$1"}, [], [:"$1"]}])

    %__MODULE__{
      cluster: cluster,
      table: table,
      groups: Table.groups_of(cluster),
      head: head,
      tail: head - length(sizes),
      bytes: Enum.sum(sizes)
    }
  end

  @spec table(Tiebeam.name()) :: :ets.table()
  def table(cluster), do: :ets.lookup_element(cluster, :services, 2)

  defp head(table), do: :ets.lookup(table, :head)[:head] || 0

  @doc "Returns the scopes that have a cached service. Reads all of them."
  @spec scopes(t) :: [atom]
  def scopes(cache) do
    spec = [{{{:service, :"$1", :_, :_}, :_, :_}, [], [:"$1"]}]
    cache.table |> :ets.select(spec) |> Enum.dedup()
  end

  @doc """
  Returns the services that match a filter, and the index of the latest change that they may
  reflect. Runs in any process.
  """
  @spec list(Tiebeam.name(), Filter.t()) :: {[Service.t()], index :: non_neg_integer}
  def list(cluster, filter) do
    key = {:service, filter.scope, group_pattern(topic(filter)), :_}

    spec =
      case Mask.new(filter) do
        0 -> [{{key, :"$1", :_}, [], [:"$1"]}]
        mask -> [{{key, :"$1", :"$2"}, [Mask.guard(:"$2", mask)], [:"$1"]}]
      end

    Table.read(cluster, fn ->
      table = table(cluster)
      found = :ets.select(table, spec)
      {Enum.filter(found, &Filter.matches?(filter, &1)), head(table)}
    end)
  end

  @doc "Returns the local processes that the group table has for a topic. Runs in any process."
  @spec local_pids(Tiebeam.name(), topic) :: [pid]
  def local_pids(cluster, {scope, _name} = topic) do
    row = {{scope, group_pattern(topic), :"$1"}, :_, :_}
    :ets.select(Table.groups_of(cluster), [{row, [{:"=:=", {:node, :"$1"}, {:node}}], [:"$1"]}])
  end

  @doc "Rereads a service from the tables, and logs the change, if any."
  @spec update(t, key) :: t
  def update(cache, key) do
    case {cached(cache, key), current(cache, key)} do
      {{same, _mask}, same} ->
        cache

      {{previous, previous_mask}, service} ->
        head = cache.head + 1
        mask = Mask.new(service)
        change = {elem(key, 0), previous, service, Bitwise.bor(previous_mask, mask)}
        bytes = :erlang.external_size(change)
        row = {row_key(key), service, mask}

        # One insert is atomic, so no crash leaves the cache behind the log. A crash before the
        # deletion leaves a row with `nil`, which counts as no row.
        :ets.insert(cache.table, [{{:change, head}, change, bytes}, {:head, head}, row])
        if service == nil, do: :ets.delete(cache.table, elem(row, 0))
        %{cache | head: head, bytes: cache.bytes + bytes}
    end
  end

  @doc "Rereads a service without logging a change."
  @spec load(t, key) :: t
  def load(cache, key) do
    if service = current(cache, key) do
      :ets.insert(cache.table, {row_key(key), service, Mask.new(service)})
      cache
    else
      delete(cache, key)
    end
  end

  @spec delete(t, key) :: t
  def delete(cache, key) do
    :ets.delete(cache.table, row_key(key))
    cache
  end

  defp row_key({scope, group, pid}), do: {:service, scope, group, pid}

  defp cached(cache, key) do
    case :ets.lookup(cache.table, row_key(key)) do
      [{_key, service, mask}] -> {service, mask}
      [] -> {nil, 0}
    end
  end

  defp current(cache, {_scope, group, pid} = key) do
    case :ets.lookup(cache.groups, key) do
      [{_key, meta, owner}] ->
        Service.from_row(cache.cluster, {Key.to_name(group), pid, meta, owner})

      [] ->
        nil
    end
  end

  @doc """
  Returns the next keys of a scan: first a topic's cached keys, and then those that only the group
  table has. Also returns how many rows it has read. Returns `nil` at the end.
  """
  @spec next(t, topic, cursor) :: {[key], read :: pos_integer, cursor} | nil
  def next(cache, {scope, _name} = topic, nil) do
    case select_keys(cache.table, {{:service, scope, group_pattern(topic), :_}, :_, :_}) do
      :"$end_of_table" -> chunk(cache, topic, :all, group_keys(cache, topic))
      found -> chunk(cache, topic, :cached, found)
    end
  end

  def next(cache, topic, {source, continuation}),
    do: chunk(cache, topic, source, :ets.select(continuation))

  defp chunk(cache, topic, :cached, :"$end_of_table"),
    do: chunk(cache, topic, :missing, group_keys(cache, topic))

  defp chunk(_cache, _topic, _source, :"$end_of_table"), do: nil

  defp chunk(cache, _topic, source, {read, continuation}) do
    keys =
      case source do
        :cached -> Enum.map(read, &Tuple.delete_at(&1, 0))
        :missing -> Enum.reject(read, &:ets.member(cache.table, row_key(&1)))
        :all -> read
      end

    {keys, length(read), {source, continuation}}
  end

  defp group_keys(cache, {scope, _name} = topic),
    do: select_keys(cache.groups, {{scope, group_pattern(topic), :_}, :_, :_})

  defp select_keys(table, pattern),
    do: :ets.select(table, [{pattern, [], [{:element, 1, :"$_"}]}], @chunk)

  @doc "Returns the logged changes with a range of indexes."
  @spec entries(t, Range.t()) :: [entry]
  def entries(cache, indexes),
    do: for(index <- indexes, do: {index, :ets.lookup_element(cache.table, {:change, index}, 2)})

  @doc "Deletes the changes up to an index."
  @spec truncate(t, index :: non_neg_integer) :: t
  def truncate(%{tail: tail} = cache, index) when tail >= index, do: cache

  def truncate(cache, index) do
    [{_key, _change, bytes}] = :ets.take(cache.table, {:change, cache.tail + 1})
    truncate(%{cache | tail: cache.tail + 1, bytes: cache.bytes - bytes}, index)
  end
end
