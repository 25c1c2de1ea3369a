defmodule Tiebeam.Registry.Name do
  @moduledoc false
  # Validates and encodes the parts of a registry entry: name, scope and metadata. The core
  # compares names byte by byte, so a name has exactly one encoding, which
  # `native/tiebeam_core/src/registry/name.rs` defines.

  alias Tiebeam.Codec

  # These mirror the core's limits, where the reasons are documented.
  @max_name_bytes 1024
  @max_name_depth 16
  @max_meta_bytes 4096
  @max_scope_bytes 255

  @type invalid :: Tiebeam.Registry.invalid()

  @spec encode(term) :: {:ok, binary} | {:error, invalid}
  def encode(name) do
    bytes =
      if simple?(name, 0),
        do: Codec.encode(name),
        else: IO.iodata_to_binary([131 | write(name, 0)])

    check_size(bytes, :name, @max_name_bytes)
  catch
    {:invalid_name, _reason} = invalid -> {:error, invalid}
  end

  @doc """
  Returns the term that other nodes decode for a name. It differs only by having `0.0` for
  `-0.0`, which OTP 27 distinguishes and earlier releases do not.
  """
  @spec normalize(term) :: term
  def normalize(name) when is_float(name) and name == 0, do: 0.0
  def normalize({first, second}), do: {normalize(first), normalize(second)}

  def normalize(name) when is_tuple(name),
    do: name |> Tuple.to_list() |> normalize() |> List.to_tuple()

  def normalize([first | rest]), do: [normalize(first) | normalize(rest)]
  def normalize(%{} = name), do: name |> Map.to_list() |> normalize() |> Map.new()
  def normalize(name), do: name

  @spec encode_meta(term) :: {:ok, binary} | {:error, invalid}
  def encode_meta(meta), do: meta |> Codec.encode() |> check_size(:metadata, @max_meta_bytes)

  @spec check_scope(term) :: :ok | {:error, invalid}
  def check_scope(:default), do: :ok

  def check_scope(:global),
    do: {:error, {:invalid_scope, "the :global scope is read-only; register with OTP's :global"}}

  def check_scope(:strong),
    do:
      {:error,
       {:invalid_scope, "the :strong scope supports neither groups nor remote registration"}}

  def check_scope(scope) when is_atom(scope) and scope not in [nil, true, false, :""] do
    case byte_size(Atom.to_string(scope)) do
      bytes when bytes > @max_scope_bytes ->
        {:error, {:too_long, :scope, bytes, @max_scope_bytes}}

      _ ->
        :ok
    end
  end

  def check_scope(scope),
    do: {:error, {:invalid_scope, "invalid scope: expected an atom, got: #{inspect(scope)}"}}

  defp check_size(bytes, _part, limit) when byte_size(bytes) <= limit, do: {:ok, bytes}
  defp check_size(bytes, part, limit), do: {:error, {:too_long, part, byte_size(bytes), limit}}

  # Whether `term_to_binary/2` writes the canonical encoding on every OTP release.
  defp simple?(name, _depth) when is_atom(name) or is_bitstring(name) or is_integer(name),
    do: true

  defp simple?(name, _depth) when is_pid(name) or is_reference(name) or name in [[], {}], do: true
  defp simple?(_name, @max_name_depth), do: false
  defp simple?(name, depth) when is_tuple(name), do: all_simple?(Tuple.to_list(name), depth + 1)
  defp simple?(name, depth) when is_list(name), do: all_simple?(name, depth + 1)
  defp simple?(_name, _depth), do: false

  defp all_simple?([first | rest], depth), do: simple?(first, depth) and all_simple?(rest, depth)
  defp all_simple?(tail, depth), do: simple?(tail, depth)

  defp write(name, depth) do
    if simple?(name, depth), do: plain(name), else: write_other(name, depth)
  end

  defp write_other(float, _depth) when is_float(float), do: plain(normalize(float))

  # Releases differ in the tag that they choose for a port.
  defp write_other(port, _depth) when is_port(port) do
    node = plain(node(port))
    [_tag, rest] = :binary.split(plain(port), node)
    id = :binary.decode_unsigned(binary_part(rest, 0, byte_size(rest) - 4))
    creation = binary_part(rest, byte_size(rest), -4)

    if id < 0x10000000,
      do: [89, node, <<id::32>>, creation],
      else: [120, node, <<id::64>>, creation]
  end

  defp write_other(fun, _depth) when is_function(fun) do
    if Function.info(fun, :type) == {:type, :external},
      do: plain(fun),
      else:
        throw(
          {:invalid_name, "a name cannot contain an anonymous function, got: #{inspect(fun)}"}
        )
  end

  defp write_other(map, _depth) when map == %{}, do: plain(map)

  defp write_other(_name, @max_name_depth),
    do: throw({:invalid_name, "invalid name: nested deeper than #{@max_name_depth} levels"})

  defp write_other(tuple, depth) when is_tuple(tuple) do
    size = tuple_size(tuple)
    header = if size < 256, do: <<104, size>>, else: <<105, size::32>>
    [header | for(element <- Tuple.to_list(tuple), do: write(element, depth + 1))]
  end

  defp write_other(list, depth) when is_list(list), do: write_list(list, depth + 1, 0, [])

  defp write_other(map, depth) when is_map(map) do
    pairs =
      for {key, value} <- Map.to_list(normalize(map)),
          do: {IO.iodata_to_binary(write(key, depth + 1)), write(value, depth + 1)}

    [<<116, length(pairs)::32>> | for({key, value} <- List.keysort(pairs, 0), do: [key, value])]
  end

  defp write_list([first | rest], depth, count, written),
    do: write_list(rest, depth, count + 1, [written, write(first, depth)])

  defp write_list(tail, depth, count, written),
    do: [<<108, count::32>>, written, write(tail, depth)]

  defp plain(term) do
    <<131, bytes::binary>> = Codec.encode(term)
    bytes
  end
end
