defmodule Tiebeam.RustService.StructsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.RustService.Rows.Structs

  test "check/1 reports missing fields at any depth" do
    broken = Map.drop(~D[2024-02-29], [:day, :calendar])
    message = "%Date{} lacks the fields [:calendar, :day]; add them to the Rust struct"

    for term <- [broken, {:ok, [1, broken]}, %{broken => 1}, %URI{host: broken}, [1 | broken]] do
      assert Structs.check(term) == {:error, message}
    end
  end

  test "complete?/1 skips the check only for complete structs without handles" do
    date = {Date, [:year, :month, :day, :calendar]}
    assert Structs.complete?([])
    assert Structs.complete?([date, {Unknown, []}])
    handle = {Tiebeam.RustService.Handle, Map.keys(%Tiebeam.RustService.Handle{})}

    for layouts <- [nil, [date, {Date, [:year]}], [handle]],
        do: refute(Structs.complete?(layouts))
  end

  test "check/1 accepts extra fields and unknown modules" do
    terms = [%URI{}, Map.put(%URI{}, :newer, 1), %{__struct__: Unknown}, %{__struct__: "text"}]
    assert Structs.check(terms) == :ok
  end
end
