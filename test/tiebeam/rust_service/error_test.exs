defmodule Tiebeam.RustService.ErrorTest do
  use ExUnit.Case, async: true

  alias __MODULE__.Service
  alias Tiebeam.RustService.Error

  Support.RustService.define(Service, timeout: 30_000)

  test "a refused Decimal or Range is named" do
    start_supervised!(Service)
    decimal = %{__struct__: Decimal, sign: 1, coef: 15, exp: -1}

    assert_raise ArgumentError,
                 ~r/items\[0\].cents: invalid type: %Decimal{}, expected u32; convert/,
                 fn -> Service.invoice(%{items: [%{cents: decimal}]}) end

    assert_raise ArgumentError, ~r/%Range{}, expected a sequence; .*Enum.to_list/, fn ->
      Service.invoice(%{items: 1..3})
    end
  end

  @tag :full
  test "arguments just below 256 MiB exceed the limit that the error names" do
    start_supervised!(Service)
    data = :binary.copy(<<0::8192>>, 256 * 1024 - 1)
    assert %{reason: {:system_limit, message}} = assert_raise(Error, fn -> Service.echo(data) end)
    [[size], [limit]] = Regex.scan(~r/\d+(?= bytes)/, message)
    assert String.to_integer(size) > String.to_integer(limit)
  end

  test "a VM without a node name is not called nonode@nohost" do
    for reason <- [:overloaded, :undefined_function, {:down, :killed}] do
      error = %Error{service: Service, function: :add, arity: 2, reason: reason}
      assert Exception.message(%{error | node: :app@host}) =~ "app@host"
      refute Exception.message(%{error | node: :nonode@nohost}) =~ "nonode"
    end
  end
end
