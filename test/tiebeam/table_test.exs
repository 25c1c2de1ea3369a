defmodule Tiebeam.TableTest do
  use ExUnit.Case

  alias Tiebeam.Table

  @cluster __MODULE__.Cluster

  test "an error says that the cluster is not running only if it is not" do
    read = fn -> Table.read(@cluster, fn -> raise ArgumentError, "another cause" end) end
    start_supervised!({Tiebeam, name: @cluster}, id: :cluster)
    instance = Table.instance(@cluster)
    ensure_instance = fn -> Table.ensure_instance!(@cluster, instance) end
    assert_raise ArgumentError, "another cause", read

    stop_supervised!(:cluster)
    for fun <- [read, ensure_instance], do: assert_raise(ArgumentError, ~r/is not running/, fun)

    start_supervised!({Tiebeam, name: @cluster}, id: :cluster)
    assert_raise ArgumentError, ~r/restarted during the call/, ensure_instance
  end

  test "another table with the name is no running cluster" do
    for access <- [:public, :private] do
      owner =
        start_supervised!({Agent, fn -> :ets.new(access, [:named_table, access]) end}, id: access)

      assert :ets.info(access, :owner) == owner
      assert_raise ArgumentError, ~r/is not running/, fn -> Tiebeam.members(access) end
    end
  end
end
