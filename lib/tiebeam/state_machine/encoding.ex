defmodule Tiebeam.StateMachine.Encoding do
  @moduledoc false
  # A canonical form of the external term format: equal terms have equal bytes on every node,
  # release and language. `term_to_binary/2` does not guarantee that across releases. The Rust
  # counterpart is `native/tiebeam_node/src/placement/machine/encoding.rs`, and the shared test
  # vectors are in `native/tiebeam_node/tests/vectors/states.txt`.
  #
  # The rules: use the smallest tag that fits, as OTP does since 26; encode atoms as UTF-8; never
  # encode a list as a string; sort map entries by their encoded keys. Functions and ports are
  # unsupported.

  @doc "Encodes a term. Raises `ArgumentError` if it is not plain data."
  @spec encode(term) :: binary
  def encode(term), do: IO.iodata_to_binary([131 | write(term)])

  defp write(term) when is_integer(term) or is_float(term), do: plain(term)
  defp write(term) when is_atom(term), do: atom(term)
  defp write(term) when is_binary(term), do: [<<109, byte_size(term)::32>>, term]
  defp write(term) when is_bitstring(term), do: plain(term)

  defp write(term) when is_tuple(term) and tuple_size(term) < 256,
    do: [104, tuple_size(term) | term |> Tuple.to_list() |> Enum.map(&write/1)]

  defp write(term) when is_tuple(term),
    do: [<<105, tuple_size(term)::32>> | term |> Tuple.to_list() |> Enum.map(&write/1)]

  defp write([]), do: [106]

  defp write(term) when is_list(term) do
    {count, elements} = elements(term, 0, [])
    [<<108, count::32>> | elements]
  end

  defp write(term) when is_map(term) do
    pairs =
      for {key, value} <- Map.to_list(term), do: {IO.iodata_to_binary(write(key)), write(value)}

    pairs = pairs |> List.keysort(0) |> Enum.map(fn {key, value} -> [key, value] end)
    [<<116, map_size(term)::32>> | pairs]
  end

  # The node name, followed by the fixed-length remainder of the pid.
  defp write(term) when is_pid(term) do
    bytes = :erlang.term_to_binary(term, minor_version: 2)
    [88, atom(node(term)), binary_part(bytes, byte_size(bytes), -12)]
  end

  defp write(term) when is_reference(term) do
    <<131, 90, words::16, _::binary>> = bytes = :erlang.term_to_binary(term, minor_version: 2)
    [<<90, words::16>>, atom(node(term)), binary_part(bytes, byte_size(bytes), -4 - 4 * words)]
  end

  defp write(term) do
    raise ArgumentError,
          "failed to encode the state machine's state: #{inspect(term)} is not plain data " <>
            "and cannot be replicated; keep it outside the state"
  end

  defp elements([first | rest], count, done), do: elements(rest, count + 1, [write(first) | done])
  defp elements(tail, count, done), do: {count, Enum.reverse(done, [write(tail)])}

  defp plain(term) do
    <<131, bytes::binary>> = :erlang.term_to_binary(term, minor_version: 2)
    bytes
  end

  defp atom(atom) do
    text = Atom.to_string(atom)
    bytes = byte_size(text)
    if bytes < 256, do: [<<119, bytes>>, text], else: [<<118, bytes::16>>, text]
  end
end
