defmodule Tiebeam.PortableTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Portable

  test "plain data, pids, references and functions pass" do
    reference = make_ref()

    for term <- [
          %{a: [1, 2.0, "b", <<1::3>> | :c], d: MapSet.new([{}]), e: ~D[2020-01-01]},
          [{self(), reference}, {:atomics, reference}, {:bm, reference}, %{resource: reference}],
          [&Map.new/0, fn -> reference end, :erlang.alias()]
        ],
        do: assert(Portable.check(term) == :ok)
  end

  test "each kind of local value is named with its path" do
    {:ok, file} = :file.open(__ENV__.file, [:read, :raw])
    {:ok, socket} = :socket.open(:inet, :stream)
    table = :ets.new(:table, [])

    for {value, name} <- [
          {table, "an ETS table"},
          {fn -> table end, "an ETS table"},
          {:atomics.new(1, []), "an :atomics or :counters array"},
          {:counters.new(1, []), "an :atomics or :counters array"},
          {:counters.new(1, [:write_concurrency]), "an :atomics or :counters array"},
          {:binary.compile_pattern(["a", "b"]), "a compiled binary pattern"},
          {hd(Port.list()), "a port or socket"},
          {socket, "a port or socket"},
          {file, "a raw file handle"}
        ] do
      assert {:error, text} = Portable.check(%{"rooms" => [0, [size: 1, held: {:ok, value}]]})
      assert text =~ ~s(#{name} at path ["rooms", 1, :held, 1] works only on the VM)
    end

    assert {:error, "an ETS table at path [1] " <> _} = Portable.check([1 | table])
    assert {:error, "an ETS table at path [:map, #Ref" <> _} = Portable.check(MapSet.new([table]))

    assert {:error, "a NIF resource at path [:resource] " <> _} =
             Portable.check(%{__struct__: Frame, resource: make_ref()})
  end

  test "a regex is refused from OTP 28" do
    for regex <- [Regex.compile!("a"), elem(:re.compile("a"), 1)] do
      if String.to_integer(System.otp_release()) >= 28 do
        assert_raise ArgumentError, ~r/store the rules: a compiled Regex at path \[0\]/, fn ->
          Portable.check!([regex], "the rules")
        end
      else
        assert Portable.check([regex]) == :ok
      end
    end
  end
end
