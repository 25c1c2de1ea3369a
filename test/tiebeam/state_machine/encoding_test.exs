defmodule Tiebeam.StateMachine.EncodingTest do
  use ExUnit.Case, async: true

  alias Tiebeam.StateMachine.Encoding

  test "matches Rust nodes" do
    lines =
      "native/tiebeam_node/tests/vectors/states.txt"
      |> File.read!()
      |> String.split("\n", trim: true)

    for line <- lines, not String.starts_with?(line, "# ") do
      [text, hex] = String.split(line, " = ")
      {:ok, tokens, _} = :erl_scan.string(String.to_charlist(text <> "."))
      {:ok, expressions} = :erl_parse.parse_exprs(tokens)
      {:value, term, _} = :erl_eval.exprs(expressions, [])
      assert Base.encode16(Encoding.encode(term), case: :lower) == hex, text
    end
  end

  test "follows its rules for random terms" do
    for _ <- 1..500, term = random(4) do
      assert Encoding.encode(term) == IO.iodata_to_binary([131 | model(term)]), inspect(term)
      assert :erlang.binary_to_term(Encoding.encode(term)) === term
    end
  end

  test "follows them for wide and deep terms" do
    for term <- [
          Map.new(1..5_000, &{"key #{&1}", [&1]}),
          List.to_tuple(Enum.to_list(1..300)),
          List.duplicate(7, 65_535),
          List.duplicate(7, 65_536),
          Enum.reduce(1..50_000, nil, &%{:next => &2, "value" => &1})
        ],
        do: assert(Encoding.encode(term) == IO.iodata_to_binary([131 | model(term)]))
  end

  test "names what is not plain data" do
    for term <- [fn -> 1 end, &Map.new/0] do
      error = assert_raise ArgumentError, fn -> Encoding.encode(%{a: [1, term], b: 2}) end
      assert error.message =~ "#{inspect(term)} is not plain data"
    end

    assert_raise ArgumentError, ~r/a port or socket at path \[:a, 1\]/, fn ->
      Encoding.encode(%{a: [1, hd(Port.list())], b: 2})
    end
  end

  defp random(0) do
    Enum.random(
      [[], %{}, {}, "", ~c"text", <<1::3>>, 1.5, :é, :a, :ab, self(), make_ref()] ++
        [String.to_atom(String.duplicate("é", 200)), :rand.bytes(Enum.random(1..3))] ++
        for(bits <- [0, 8, 31, 64, 2_100], sign <- [1, -1], do: sign * 2 ** bits)
    )
  end

  defp random(depth) do
    terms = for _ <- 1..Enum.random(1..4), do: random(Enum.random(0..(depth - 1)))

    case Enum.random(1..6) do
      1 -> terms
      2 -> terms ++ random(0)
      3 -> List.to_tuple(terms)
      4 -> Map.new(1..40, fn _ -> {random(0), hd(terms)} end)
      _ -> Map.new(terms, &{&1, random(depth - 1)})
    end
  end

  defp model(%{} = map) do
    pairs = for {key, value} <- map, do: {IO.iodata_to_binary(model(key)), model(value)}
    [<<116, map_size(map)::32>> | pairs |> List.keysort(0) |> Enum.map(&Tuple.to_list/1)]
  end

  defp model([_ | _] = list), do: elements(list, [])

  defp model(tuple) when is_tuple(tuple) do
    size = tuple_size(tuple)
    header = if size < 256, do: <<104, size>>, else: <<105, size::32>>
    [header | tuple |> Tuple.to_list() |> Enum.map(&model/1)]
  end

  defp model(atom) when is_atom(atom) do
    text = Atom.to_string(atom)
    size = byte_size(text)
    if size < 256, do: [<<119, size>>, text], else: [<<118, size::16>>, text]
  end

  defp model(other) do
    <<131, bytes::binary>> = :erlang.term_to_binary(other, minor_version: 2)
    bytes
  end

  defp elements([first | rest], done), do: elements(rest, [model(first) | done])
  defp elements(tail, done), do: [<<108, length(done)::32>>, Enum.reverse(done), model(tail)]
end
