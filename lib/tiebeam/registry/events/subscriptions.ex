defmodule Tiebeam.Registry.Events.Subscriptions do
  @moduledoc false
  # The topics of `Tiebeam.Registry.subscribe/2`, whose subscribers `Tiebeam.Server.Publisher`
  # has. The cost of an event depends on the number of its recipients, not on the number of
  # subscribers.

  alias Tiebeam.Registry.{Key, Name}
  alias Tiebeam.Server.Publisher

  # Maximum number of topics per process. Beyond that, a prefix or the whole scope is cheaper.
  @max_topics 65_536

  @type filter :: :all | {:scope, atom} | {:name, atom, term} | {:prefix, atom, binary | tuple}
  @type topic :: filter | {:last_metadata, filter}

  # Beyond this many scopes with subscribers, all scopes count as subscribed.
  @max_scopes 1_024

  # `used?` is whether there has been any subscriber, and `scopes` has the scopes that have had one,
  # or is `:all`. `prefix_sizes` holds every prefix size seen so far, and is bounded by the maximum
  # name size. `last_metadata?` is whether any subscriber has asked for that.
  @enforce_keys [:cluster, :publisher]
  defstruct @enforce_keys ++ [used?: false, last_metadata?: false, scopes: %{}, prefix_sizes: []]

  @doc "Returns the topic for the options of `Tiebeam.Registry.subscribe/2`."
  @spec topic!(keyword) :: topic
  def topic!(options) do
    {last_metadata?, options} = Keyword.pop(options, :last_metadata)
    if last_metadata?, do: {:last_metadata, filter!(options)}, else: filter!(options)
  end

  defp filter!(options) do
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
      {:error, reason} -> raise ArgumentError, Tiebeam.Registry.API.Reason.describe(reason)
    end
  end

  @doc "Restores the subscriptions that the table kept across a restart of the server."
  @spec new(Tiebeam.name()) :: struct
  def new(cluster) do
    state = %__MODULE__{cluster: cluster, publisher: Publisher.new(cluster)}

    for {:names, key} <- Publisher.topics(state.publisher, :_, {:names, :_}),
        reduce: state,
        do: (state -> put(state, Key.to_name(key)))
  end

  @spec subscribe(struct, pid, topic) :: {:ok | {:error, term}, struct}
  def subscribe(%{publisher: publisher} = state, pid, topic) do
    if Publisher.count_others(publisher, pid, key(topic)) >= @max_topics,
      do: {{:error, {:too_many_subscriptions, @max_topics}}, state},
      else: {Publisher.subscribe(publisher, pid, key(topic)), put(state, topic)}
  end

  defp key(topic), do: {:names, Key.from_name(topic)}

  defp put(state, {:last_metadata, filter}), do: put(%{state | last_metadata?: true}, filter)

  defp put(%{scopes: scopes, prefix_sizes: sizes} = state, topic),
    do: %{
      state
      | used?: true,
        scopes: put_scope(scopes, topic),
        prefix_sizes: put_size(sizes, topic)
    }

  defp put_scope(scopes, topic) when is_tuple(topic) and map_size(scopes) < @max_scopes,
    do: Map.put(scopes, elem(topic, 1), true)

  defp put_scope(_scopes, _topic), do: :all

  defp put_size(sizes, {:prefix, _scope, prefix}) when is_tuple(prefix),
    do: :ordsets.add_element(tuple_size(prefix), sizes)

  defp put_size(sizes, {:prefix, _scope, prefix}),
    do: :ordsets.add_element(byte_size(prefix), sizes)

  defp put_size(sizes, _topic), do: sizes

  @doc "Removes a process's subscriptions with one filter, or all of them with `:all`."
  @spec unsubscribe(struct, pid, topic) :: :ok
  def unsubscribe(state, pid, {:last_metadata, filter}), do: unsubscribe(state, pid, filter)

  def unsubscribe(%{publisher: publisher}, pid, topic) do
    keys =
      if topic == :all,
        do: Publisher.topics(publisher, pid, {:names, :_}),
        else: [key(topic), key({:last_metadata, topic})]

    Enum.each(keys, &Publisher.unsubscribe(publisher, pid, &1))
  end

  @doc "Returns whether a scope may have a subscriber."
  @spec used?(struct, scope :: atom) :: boolean
  def used?(%{scopes: scopes}, scope), do: scopes == :all or is_map_key(scopes, scope)

  @doc "Returns whether a name or group has a subscriber."
  @spec subscribed?(struct, scope :: atom, name :: term) :: boolean
  def subscribed?(state, scope, name),
    do:
      used?(state, scope) and
        Publisher.subscribed?(state.publisher, keys(state, filters(state, scope, name)))

  @doc "Sends an event to the subscribers of its name or group. `last` is the metadata before it."
  @spec publish(struct, event :: tuple, last :: term) :: :ok
  def publish(%{used?: false}, _event, _last), do: :ok

  def publish(state, event, last) do
    filters = filters(state, elem(event, 1), elem(event, 2))

    if state.last_metadata? and elem(event, 0) not in [:registered, :joined] do
      send_to(state, Enum.map(filters, &key/1), event)
      send_to(state, last_metadata_keys(filters), Tuple.insert_at(event, tuple_size(event), last))
    else
      send_to(state, keys(state, filters), event)
    end
  end

  defp send_to(state, keys, event),
    do: Publisher.publish(state.publisher, keys, {:tiebeam, state.cluster, event})

  defp keys(%{last_metadata?: false}, filters), do: Enum.map(filters, &key/1)
  defp keys(_state, filters), do: Enum.map(filters, &key/1) ++ last_metadata_keys(filters)

  defp last_metadata_keys(filters), do: Enum.map(filters, &key({:last_metadata, &1}))

  defp filters(state, scope, name) do
    prefixes =
      for size <- state.prefix_sizes, prefix = prefix(name, size), do: {:prefix, scope, prefix}

    [:all, {:scope, scope}, {:name, scope, name} | prefixes]
  end

  defp prefix(name, size) when is_binary(name) and byte_size(name) >= size,
    do: binary_part(name, 0, size)

  defp prefix(name, size) when is_tuple(name) and tuple_size(name) >= size,
    do: name |> Tuple.to_list() |> Enum.take(size) |> List.to_tuple()

  defp prefix(_name, _size), do: nil
end
