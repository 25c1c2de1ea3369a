defmodule Tiebeam.DynamicSupervisor.Replica.Wire do
  @moduledoc false
  # Converts between the core's entries and the messages that replicas exchange.
  #
  # | message | meaning |
  # |---|---|
  # | `{:merge, partition, entries, {pid, tag}}` | `pid` receives `{tag, :merged}` |
  # | the same without entries | a probe, or with a partition near 65,535 one of the core's signals |
  # | `{:digests, 2, pid, message}` | the core's digests, also for the first sync |
  #
  # An entry is `{id, {generation, counter or :ended, node}, {description, arguments or nil}}`,
  # with `nil` as the value of a tombstone. The description also carries the state's `:age`, and
  # `history: {supersedes, max_age}`. These prefixes precede an entry, in this order:
  #
  # | prefix | precedes |
  # |---|---|
  # | `{:history, {:exits, [{generation, origin}]}}` | an entry with exits |
  # | `{:origin, milliseconds}` | an entry with an origin |
  # | `{:history, {supersedes, max_age}}` | a tombstone, unless its counter is `:ended` |

  alias Tiebeam.Codec
  alias Tiebeam.DynamicSupervisor.Child
  alias Tiebeam.DynamicSupervisor.Replica.{Core, Mirror}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Server.Reporter

  # The core's counter for `:ended`.
  @deleted 0xFFFFFFFFFFFFFFFF

  defguardp is_u64(number) when number in 0..@deleted
  defguardp is_age(number) when number in 0..0xFFFFFFFFFFFF

  @doc "Encodes a message from the replica `from` to the one on `node`."
  @spec encode(Core.message(), from :: pid, node) :: tuple
  def encode({:merge, sequence, partition, entries}, from, node),
    do:
      {:merge, partition, Enum.flat_map(entries, &encode_with_origin/1), {from, {node, sequence}}}

  def encode(digests, from, _node), do: {:digests, 2, from, digests}

  @doc "Returns the entries of all children, without their states."
  @spec children(Mirror.t()) :: [tuple]
  def children(mirror) do
    for {id, version, {supersedes, age, _origin, _exits}, spec, _state} <-
          Mirror.children(mirror, :_),
        entry <- encode_entry({id, version, {supersedes, age}, spec, nil}),
        do: entry
  end

  defp encode_with_origin({id, version, {supersedes, age, origin, exits}, spec, state}) do
    encoded = encode_entry({id, version, {supersedes, age}, spec, state})
    encoded = if origin, do: [{:origin, origin} | encoded], else: encoded
    if exits == [], do: encoded, else: [{:history, {:exits, exits}} | encoded]
  end

  defp encode_entry({id, {generation, @deleted, node}, _history, _spec, _state}),
    do: [{Child.decode_id(id), {generation, :ended, node}, nil}]

  defp encode_entry({id, version, history, nil, _state}),
    do: [{:history, history}, {Child.decode_id(id), version, nil}]

  defp encode_entry({id, version, history, {bytes, _restart, failed_on, _, _}, state}) do
    child = Map.merge(:erlang.binary_to_term(bytes), %{history: history, failed_on: failed_on})

    value =
      case state do
        nil -> {child, nil}
        {arguments, age} -> {Map.put(child, :age, age), :erlang.binary_to_term(arguments)}
      end

    [{Child.decode_id(id), version, value}]
  end

  @doc "Decodes a peer's entries. Skips those in an unknown format, as of a later release."
  @spec decode_entries(term) :: [Core.entry()]
  def decode_entries(entries), do: decode_entries(entries, %{})

  defp decode_entries([{:history, {:exits, exits}} | rest], prefix) when length(exits) > 0 do
    exits =
      for {generation, origin} when is_u64(generation) and is_u64(origin) <- exits,
          do: {generation, origin}

    decode_entries(rest, Map.put(prefix, :exits, exits))
  end

  defp decode_entries([{key, value} | rest], prefix)
       when key == :history or (key == :origin and is_u64(value)),
       do: decode_entries(rest, Map.put(prefix, key, value))

  defp decode_entries([entry | rest], prefix),
    do: decode_entry(entry, prefix) ++ decode_entries(rest)

  defp decode_entries(_end, _prefix), do: []

  defp decode_entry(entry, prefix) do
    with {id, {generation, counter, node}, value} when is_u64(generation) and is_atom(node) <-
           entry,
         counter when is_u64(counter) <- if(counter == :ended, do: @deleted, else: counter),
         {:ok, id} <- Name.encode(id),
         {:ok, history, spec, state} <- decode_value(value, prefix[:history]) do
      {supersedes, age} = decode_history(history, generation)
      history = {supersedes, age, prefix[:origin], Map.get(prefix, :exits, [])}
      [{id, {generation, counter, node}, history, spec, state}]
    else
      _unknown ->
        Reporter.log(nil, :debug, "skipped a replicated child in an unknown format")
        []
    end
  end

  defp decode_value(nil, history), do: {:ok, history, nil, nil}

  defp decode_value({description, arguments}, _history) do
    with {:ok, child} <- Child.parse(description) do
      bytes = description |> Map.drop([:age, :history, :failed_on]) |> Codec.encode()
      age = Map.get(description, :age)
      state = if is_list(arguments), do: {Codec.encode(arguments), if(is_age(age), do: age)}
      {:ok, Map.get(description, :history), {bytes, child.restart, child.failed_on, 0, 0}, state}
    end
  end

  defp decode_value(_value, _history), do: :error

  defp decode_history({supersedes, age} = history, _generation)
       when is_u64(supersedes) and is_age(age), do: history

  defp decode_history(_none, generation), do: {max(generation - 1, 0), 0}
end
