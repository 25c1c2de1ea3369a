defmodule Tiebeam.Status.Names do
  @moduledoc false
  # Formats names as a Rust node does, in `native/tiebeam_wire/src/elixir/inspect.rs`, so that both
  # hosts show, find and sort them alike. `inspect/2` differs between Elixir versions, and orders
  # maps and numbers pids in a way that is local to one VM.

  alias Tiebeam.Registry.Name

  defguardp is_printable(char)
            when char in 0x20..0x7E or char in 7..13 or char == ?\e or char in 0xA0..0xFFFD or
                   char >= 0x10000

  # Bidirectional controls could disguise the text around them.
  defguardp is_verbatim(char)
            when is_printable(char) and char >= 0x20 and char not in [?", ?\\, ?#] and
                   char not in 0x2028..0x202E and char not in 0x2066..0x2069

  defguardp is_word(byte) when byte in ?a..?z or byte in ?A..?Z or byte in ?0..?9 or byte == ?_

  @doc "Formats a whole name in Elixir syntax."
  @spec text(term) :: String.t()
  def text(name), do: name |> term() |> IO.iodata_to_binary()

  defp term(integer) when is_integer(integer), do: Integer.to_string(integer)
  defp term(float) when is_float(float), do: float(Name.normalize(float))
  defp term(atom) when atom in [nil, true, false, Elixir], do: Atom.to_string(atom)
  defp term(atom) when is_atom(atom), do: alias_of(atom) || [?:, atom(atom)]
  defp term(tuple) when is_tuple(tuple), do: [?{, elements(Tuple.to_list(tuple)), ?}]
  defp term(pid) when is_pid(pid), do: identifier("#PID<", pid, :erlang.pid_to_list(pid))
  defp term(port) when is_port(port), do: identifier("#Port<", port, :erlang.port_to_list(port))

  defp term(reference) when is_reference(reference),
    do: identifier("#Reference<", reference, :erlang.ref_to_list(reference))

  defp term(bits) when is_bitstring(bits) do
    cond do
      verbatim_size(bits, 0) * 8 == bit_size(bits) -> [?", bits, ?"]
      printable?(bits) -> quoted(bits)
      true -> ["<<", bytes(bits), ">>"]
    end
  end

  defp term(list) when is_list(list) do
    cond do
      list != [] and charlist?(list) -> ["~c", quoted(List.to_string(list))]
      keyword?(list) -> [?[, pairs(list), ?]]
      true -> [?[, elements(list), ?]]
    end
  end

  defp term(%{__struct__: MapSet, map: %{} = map}),
    do: ["MapSet.new([", map |> Map.keys() |> Enum.sort_by(&order/1) |> elements(), "])"]

  # A struct's own `Inspect` implementation may hide fields.
  defp term(map) when is_map(map) do
    if is_struct(map) and Inspect.impl_for(map) != Inspect.Any,
      do: inspect(map, limit: :infinity, printable_limit: :infinity),
      else: map |> Map.to_list() |> Enum.sort_by(&order(elem(&1, 0))) |> map()
  end

  defp term(other), do: inspect(other)

  # A Rust node has the entries in the order of their encoding.
  defp order(key), do: Name.encode(key)

  defp map(pairs) do
    cond do
      not keyword?(pairs) ->
        ["%{", Enum.map_intersperse(pairs, ", ", fn {k, v} -> [term(k), " => ", term(v)] end), ?}]

      module = alias_of(pairs[:__struct__]) ->
        [?%, module, ?{, pairs(Keyword.drop(pairs, [:__struct__, :__exception__])), ?}]

      true ->
        ["%{", pairs(pairs), ?}]
    end
  end

  defp pairs(pairs),
    do: Enum.map_intersperse(pairs, ", ", fn {key, value} -> [atom(key), ": ", term(value)] end)

  defp elements([]), do: []
  defp elements([last]), do: term(last)
  defp elements([first | rest]) when is_list(rest), do: [term(first), ", ", elements(rest)]
  defp elements([last | tail]), do: [term(last), " | ", term(tail)]

  defp keyword?([{key, _value} | rest]) when is_atom(key),
    do: not match?("Elixir." <> _, Atom.to_string(key)) and keyword?(rest)

  defp keyword?(rest), do: rest == []

  defp charlist?([char | rest]) when char in 0..127 and is_printable(char), do: charlist?(rest)
  defp charlist?(rest), do: rest == []

  defp printable?(<<char::utf8, rest::bits>>) when is_printable(char), do: printable?(rest)
  defp printable?(rest), do: rest == ""

  defp bytes(<<byte>>), do: term(byte)
  defp bytes(<<byte, rest::bits>>), do: [term(byte), ", ", bytes(rest)]

  defp bytes(bits) do
    size = bit_size(bits)
    <<value>> = <<0::size(8 - size), bits::bitstring>>
    "#{value}::size(#{size})"
  end

  # Returns `"MyApp.User"` for `MyApp.User`, and `nil` for other terms.
  defp alias_of(term) do
    with true <- is_atom(term),
         "Elixir." <> name <- Atom.to_string(term),
         [first | _] = segments when first != "Elixir" <- String.split(name, "."),
         true <- Enum.all?(segments, &segment?/1) do
      name
    else
      _other -> nil
    end
  end

  defp segment?(<<first, rest::binary>>) when first in ?A..?Z,
    do: Enum.all?(:binary.bin_to_list(rest), &is_word(&1))

  defp segment?(_other), do: false

  defp atom(atom) do
    case Atom.to_string(atom) do
      <<first, rest::binary>> = text when is_word(first) and first not in ?0..?9 ->
        if bare?(rest), do: text, else: quoted(text)

      text ->
        quoted(text)
    end
  end

  defp bare?(<<byte, rest::binary>>) when is_word(byte) or byte == ?@, do: bare?(rest)
  defp bare?(rest), do: rest in ["", "?", "!"]

  defp quoted(text), do: [?", escape(text), ?"]

  defp escape(text) do
    {verbatim, tail} = :erlang.split_binary(text, verbatim_size(text, 0))

    case tail do
      <<"\#{", rest::binary>> ->
        [verbatim, "\\\#{", escape(rest)]

      <<char::utf8, rest::binary>> ->
        [verbatim, escape_char(char), escape(rest)]

      _end ->
        text
    end
  end

  defp escape_char(?#), do: "#"
  defp escape_char(?\e), do: "\\e"
  defp escape_char(char) when char in [?", ?\\], do: [?\\, char]
  defp escape_char(char) when char in 7..13, do: [?\\, :binary.at("abtnvfr", char - 7)]
  defp escape_char(char), do: ["\\u", Base.encode16(<<char::16>>)]

  # Counts the bytes before the first character that may need an escape.
  defp verbatim_size(<<char, rest::bits>>, size) when char < 128 and is_verbatim(char),
    do: verbatim_size(rest, size + 1)

  defp verbatim_size(<<char::utf8, rest::bits>>, size) when is_verbatim(char),
    do: verbatim_size(rest, size + utf8_size(char))

  defp verbatim_size(_rest, size), do: size

  defp utf8_size(char) when char < 0x800, do: 2
  defp utf8_size(char) when char < 0x10000, do: 3
  defp utf8_size(_char), do: 4

  # Replaces the VM's number for the node with the node's name.
  defp identifier(prefix, identifier, local),
    do: [prefix, Atom.to_string(node(identifier)), Enum.drop_while(local, &(&1 != ?.))]

  # Rust uses an exponent only outside this range.
  defp float(float) do
    short = :erlang.float_to_binary(float, [:short])

    case String.split(short, [".", "e"]) do
      [_whole, fraction, exponent] when abs(float) >= 1.0e-4 and abs(float) < 1.0e16 ->
        decimals = byte_size(String.trim_trailing(fraction, "0")) - String.to_integer(exponent)
        :erlang.float_to_binary(float, decimals: max(decimals, 1))

      _same ->
        short
    end
  end
end
