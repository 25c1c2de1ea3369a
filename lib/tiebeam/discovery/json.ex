defmodule Tiebeam.Discovery.JSON do
  @moduledoc false
  # A pure JSON decoder (RFC 8259) for Kubernetes API responses, since OTP has none before 27.
  # Object keys stay strings, so that untrusted input creates no atoms. Numbers also stay strings,
  # because no caller does arithmetic on them.

  # Maximum nesting depth. API responses reach about 12.
  @max_depth 64

  @doc """
  Returns the decoded value, or the byte offset of the error.

      iex> Tiebeam.Discovery.JSON.decode(
      ...>   ~S({"items": [{"ip": "10.0.0.5", "ready": true}, null, 4369]})
      ...> )
      {:ok, %{"items" => [%{"ip" => "10.0.0.5", "ready" => true}, nil, "4369"]}}
      iex> Tiebeam.Discovery.JSON.decode(~S(["a\\"\\n\\u00e9\\ud83d\\ude00"]))
      {:ok, ["a\\"\\né😀"]}
      iex> for text <- ["", "[1,]", ~S({"a" 1}), "[1] 2", ~S("\\ud83d")],
      ...>     do: Tiebeam.Discovery.JSON.decode(text)
      [
        {:error, {:json, 0}},
        {:error, {:json, 3}},
        {:error, {:json, 5}},
        {:error, {:json, 4}},
        {:error, {:json, 1}}
      ]
  """
  @spec decode(binary) :: {:ok, term} | {:error, {:json, non_neg_integer}}
  def decode(text) do
    case value(skip_whitespace(text), @max_depth) do
      {value, ""} -> {:ok, value}
      {_value, rest} -> throw({:none, rest})
    end
  catch
    {:none, rest} -> {:error, {:json, byte_size(text) - byte_size(rest)}}
  end

  # Each parser returns its value and the remaining text, without leading whitespace.
  defp value("{" <> _ = rest, 0), do: throw({:none, rest})
  defp value("[" <> _ = rest, 0), do: throw({:none, rest})
  defp value("{" <> rest, depth), do: object(skip_whitespace(rest), depth - 1)
  defp value("[" <> rest, depth), do: list(skip_whitespace(rest), depth - 1)
  defp value("\"" <> rest, _depth), do: string(rest, [])
  defp value("true" <> rest, _depth), do: {true, skip_whitespace(rest)}
  defp value("false" <> rest, _depth), do: {false, skip_whitespace(rest)}
  defp value("null" <> rest, _depth), do: {nil, skip_whitespace(rest)}

  defp value(rest, _depth) do
    case Regex.run(~r/\A-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?/, rest) do
      [number] -> {number, rest |> drop(byte_size(number)) |> skip_whitespace()}
      nil -> throw({:none, rest})
    end
  end

  defp object("}" <> rest, _depth), do: {%{}, skip_whitespace(rest)}
  defp object(rest, depth), do: members(rest, depth, [])

  defp members("\"" <> rest, depth, members) do
    with {key, ":" <> rest} <- string(rest, []),
         {value, rest} <- value(skip_whitespace(rest), depth) do
      members = [{key, value} | members]

      case rest do
        "," <> rest -> members(skip_whitespace(rest), depth, members)
        "}" <> rest -> {Map.new(Enum.reverse(members)), skip_whitespace(rest)}
        rest -> throw({:none, rest})
      end
    else
      {_key, rest} -> throw({:none, rest})
    end
  end

  defp members(rest, _depth, _members), do: throw({:none, rest})

  defp list("]" <> rest, _depth), do: {[], skip_whitespace(rest)}
  defp list(rest, depth), do: elements(rest, depth, [])

  defp elements(rest, depth, elements) do
    {value, rest} = value(rest, depth)
    elements = [value | elements]

    case rest do
      "," <> rest -> elements(skip_whitespace(rest), depth, elements)
      "]" <> rest -> {Enum.reverse(elements), skip_whitespace(rest)}
      rest -> throw({:none, rest})
    end
  end

  # `parts` accumulates the text before `rest`, in reverse.
  defp string(rest, parts) do
    case :binary.match(rest, ["\"", "\\"]) do
      {at, 1} ->
        {plain, <<mark, after_mark::binary>>} = :erlang.split_binary(rest, at)
        unless String.valid?(plain), do: throw({:none, rest})

        if mark == ?" do
          {IO.iodata_to_binary(Enum.reverse([plain | parts])), skip_whitespace(after_mark)}
        else
          {character, after_mark} = escape(after_mark, drop(rest, at))
          string(after_mark, [character, plain | parts])
        end

      :nomatch ->
        throw({:none, rest})
    end
  end

  for {escaped, character} <-
        [?", ?\\, ?/, {?b, ?\b}, {?f, ?\f}, {?n, ?\n}, {?r, ?\r}, {?t, ?\t}]
        |> Enum.map(&if(is_tuple(&1), do: &1, else: {&1, &1})) do
    defp escape(<<unquote(escaped), rest::binary>>, _at), do: {<<unquote(character)>>, rest}
  end

  defp escape(<<?u, digits::binary-size(4), rest::binary>>, at) do
    case {code_unit(digits, at), rest} do
      {high, <<"\\u", digits::binary-size(4), rest::binary>>} when high in 0xD800..0xDBFF ->
        case code_unit(digits, at) do
          low when low in 0xDC00..0xDFFF ->
            {<<0x10000 + (high - 0xD800) * 0x400 + (low - 0xDC00)::utf8>>, rest}

          _surrogate ->
            throw({:none, at})
        end

      {surrogate, _rest} when surrogate in 0xD800..0xDFFF ->
        throw({:none, at})

      {unit, rest} ->
        {<<unit::utf8>>, rest}
    end
  end

  defp escape(_other, at), do: throw({:none, at})

  defp code_unit(digits, at) do
    if digits =~ ~r/\A[0-9A-Fa-f]{4}\z/,
      do: String.to_integer(digits, 16),
      else: throw({:none, at})
  end

  defp skip_whitespace(<<space, rest::binary>>) when space in [?\s, ?\t, ?\r, ?\n],
    do: skip_whitespace(rest)

  defp skip_whitespace(rest), do: rest

  defp drop(text, bytes), do: binary_part(text, bytes, byte_size(text) - bytes)
end
