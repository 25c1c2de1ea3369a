defmodule Tiebeam.Server.CallsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Server.Calls

  @read {:get, "key", :linear}

  defp add(calls, commands) do
    Enum.map_reduce(commands, calls, &Calls.add(&2, {nil, {:leadership, &1, 5_000}}))
  end

  test "a read is batched only while two others are pending" do
    {[first], calls} = add(Calls.new(), [@read])
    refute Calls.batch_read?(calls, @read)

    {_ids, calls} = add(calls, [@read])
    assert Calls.batch_read?(calls, @read)
    refute Calls.batch_read?(calls, {:get, "key", :local})

    assert Calls.pop(calls, first)
    assert Calls.pop(calls, first) == nil
    refute Calls.batch_read?(calls, @read)

    {_ids, calls} = add(calls, [@read])
    assert Calls.batch_read?(calls, @read)
  end

  test "requests that may wait for long delay no read" do
    waiting = [{:get, "key", {:at_least, 99}}, {:acquire, :lock, "name", "", nil, "", true}]
    {_ids, calls} = add(Calls.new(), waiting ++ waiting)
    refute Calls.batch_read?(calls, @read)
  end

  test "a new core starts without pending reads" do
    {_ids, calls} = add(Calls.new(), [@read, @read])
    assert [_, _] = Calls.take(calls)
    refute Calls.batch_read?(calls, @read)
  end
end
