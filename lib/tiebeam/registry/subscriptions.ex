defmodule Tiebeam.Registry.Subscriptions do
  @moduledoc false
  # The subscribers of `Tiebeam.Registry.subscribe/2`, indexed by topic. The cost of an event
  # depends on the number of its recipients, not on the number of subscribers.

  alias Tiebeam.Registry.{Key, Name}
  alias Tiebeam.Table

  # Maximum number of topics per process. Beyond that, a prefix or the whole scope is cheaper.
  @max_topics 65_536

  @type topic :: :all | {:scope, atom} | {:name, atom, term} | {:prefix, atom, binary | tuple}

  # `topics` maps each topic to its pids, and `subscribers` each pid to its monitor and topics.
  # `prefix_sizes` holds every prefix size seen so far, and is bounded by the maximum name size.
  @enforce_keys [:cluster]
  defstruct @enforce_keys ++ [topics: %{}, subscribers: %{}, prefix_sizes: []]

  @doc "Returns the topic for the options of `Tiebeam.Registry.subscribe/2`."
  @spec topic!(keyword) :: topic
  def topic!(options) do
    scope = options[:scope] || :default

    case Keyword.delete(options, :scope) do
      [] ->
        if options[:scope], do: {:scope, scope}, else: :all

      [name: name] ->
        {:name, scope, name!(name)}

      [prefix: prefix] when is_binary(prefix) or is_tuple(prefix) ->
        {:prefix, scope, name!(prefix)}

      other ->
        raise ArgumentError,
              "expected either :name, or a binary or tuple as :prefix, got: #{inspect(other)}"
    end
  end

  defp name!(name) do
    case Name.encode(name) do
      {:ok, _bytes} -> Name.normalize(name)
      {:error, reason} -> raise ArgumentError, Tiebeam.Registry.Reason.describe(reason)
    end
  end

  @doc "Restores the subscriptions that the table kept across a restart of the server."
  @spec new(Tiebeam.name()) :: struct
  def new(cluster) do
    for [pid, key] <- :ets.match(Table.index_of(cluster), {{:watcher, :"$1", :"$2"}}),
        reduce: %__MODULE__{cluster: cluster},
        do: (state -> put(state, pid, Key.to_name(key)))
  end

  @spec subscribe(struct, pid, topic) :: {:ok | {:error, term}, struct}
  def subscribe(state, pid, topic) do
    topics = topics_of(state, pid)

    if MapSet.size(topics) >= @max_topics and topic not in topics,
      do: {{:error, {:too_many_subscriptions, @max_topics}}, state},
      else: {:ok, put(state, pid, topic)}
  end

  defp put(state, pid, topic) do
    :ets.insert(Table.index_of(state.cluster), {{:watcher, pid, Key.from_name(topic)}})
    {monitor, topics} = state.subscribers[pid] || {Process.monitor(pid), MapSet.new()}

    %{
      state
      | topics: Map.update(state.topics, topic, MapSet.new([pid]), &MapSet.put(&1, pid)),
        subscribers: Map.put(state.subscribers, pid, {monitor, MapSet.put(topics, topic)}),
        prefix_sizes: put_size(state.prefix_sizes, topic)
    }
  end

  defp put_size(sizes, {:prefix, _scope, prefix}) when is_tuple(prefix),
    do: :ordsets.add_element(tuple_size(prefix), sizes)

  defp put_size(sizes, {:prefix, _scope, prefix}),
    do: :ordsets.add_element(byte_size(prefix), sizes)

  defp put_size(sizes, _topic), do: sizes

  @doc "Removes one subscription of a process, or all of them with `:all`."
  @spec unsubscribe(struct, pid, topic) :: struct
  def unsubscribe(state, pid, :all),
    do: state |> topics_of(pid) |> Enum.reduce(state, &delete(&2, pid, &1))

  def unsubscribe(state, pid, topic),
    do: if(topic in topics_of(state, pid), do: delete(state, pid, topic), else: state)

  defp delete(state, pid, topic) do
    :ets.delete(Table.index_of(state.cluster), {:watcher, pid, Key.from_name(topic)})
    {monitor, topics} = Map.fetch!(state.subscribers, pid)
    {topics, pids} = {MapSet.delete(topics, topic), MapSet.delete(state.topics[topic], pid)}
    if Enum.empty?(topics), do: Process.demonitor(monitor, [:flush])

    %{
      state
      | topics: put_unless_empty(state.topics, topic, pids, pids),
        subscribers: put_unless_empty(state.subscribers, pid, {monitor, topics}, topics)
    }
  end

  defp put_unless_empty(map, key, value, set),
    do: if(Enum.empty?(set), do: Map.delete(map, key), else: Map.put(map, key, value))

  defp topics_of(state, pid), do: elem(state.subscribers[pid] || {nil, MapSet.new()}, 1)

  @doc "Returns whether a monitor belongs to a subscriber."
  @spec monitors?(struct, reference, pid) :: boolean
  def monitors?(state, monitor, pid), do: match?({^monitor, _topics}, state.subscribers[pid])

  @doc "Returns the subscribers of a name or group, without duplicates."
  @spec recipients(struct, scope :: atom, name :: term) :: [pid]
  def recipients(%{topics: topics}, _scope, _name) when topics == %{}, do: []

  def recipients(state, scope, name) do
    prefixes =
      for size <- state.prefix_sizes, prefix = prefix(name, size), do: {:prefix, scope, prefix}

    topics = [:all, {:scope, scope}, {:name, scope, name} | prefixes]

    case state.topics |> Map.take(topics) |> Map.values() do
      [] -> []
      sets -> sets |> Enum.reduce(&MapSet.union/2) |> MapSet.to_list()
    end
  end

  defp prefix(name, size) when is_binary(name) and byte_size(name) >= size,
    do: binary_part(name, 0, size)

  defp prefix(name, size) when is_tuple(name) and tuple_size(name) >= size,
    do: name |> Tuple.to_list() |> Enum.take(size) |> List.to_tuple()

  defp prefix(_name, _size), do: nil
end
