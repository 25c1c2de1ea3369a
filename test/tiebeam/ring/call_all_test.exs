defmodule Tiebeam.Ring.CallAllTest do
  use Support.NodeCase

  import ExUnit.CaptureLog

  alias Tiebeam.Ring
  alias Tiebeam.Ring.PartitionKey

  @cluster MyApp.Cluster
  @timeout 30_000

  # Each request is a function of the partition and the key.
  defmodule Handler do
    use Tiebeam.Ring

    @impl true
    def handle_call(partition, key, fun, state), do: {:reply, fun.(partition, key), state}
  end

  setup_all do: Support.SingleVoter.start(@cluster)
  setup context, do: %{ring: {@cluster, Atom.to_string(context.test)}}

  defp start({cluster, name}) do
    options = [cluster: cluster, name: name, partitions: 4, handler: Handler, settle: 0]
    start_supervised!({Ring, options})
  end

  test "each partition has a key, which Rust finds too", %{ring: ring} do
    start(ring)
    # `tests/node/patterns/rings.rs` expects the same keys.
    keys = for number <- [2, 1, 8, 0], do: {:"$tiebeam_partition", number}
    assert Ring.call_all(ring, &{&2, &1}, @timeout) == {:ok, Enum.with_index(keys)}

    for {key, partition} <- Enum.with_index(keys) do
      assert Ring.call_partition(ring, partition, &{&2, &1}, @timeout) == {:ok, {key, partition}}
    end

    for count <- [1, 4096] do
      partitions = Enum.map(PartitionKey.all(count), &Tiebeam.Placement.partition(&1, count))
      assert partitions == Enum.to_list(0..(count - 1))
    end
  end

  test "a key is searched for only once" do
    key = PartitionKey.find(0, 4095)
    {:reductions, before} = Process.info(self(), :reductions)
    assert [^key | _others] = PartitionKey.all(4095)
    for partition <- 1..10, do: PartitionKey.find(partition, 4095)
    {:reductions, total} = Process.info(self(), :reductions)
    assert total - before < 4095
  end

  test "the calls wait for the ring, and run concurrently", %{ring: ring} do
    test = self()

    request = fn partition, _key ->
      send(test, {:called, self()})
      receive do: (:reply -> partition)
    end

    call = Task.async(fn -> Ring.call_all(ring, request, @timeout) end)
    eventually(fn -> Tiebeam.Descendants.FencedCall.inside?(call.pid) end)
    start(ring)
    calls = for _partition <- 0..3, do: assert_receive({:called, _pid}, @timeout)
    for {:called, pid} <- calls, do: send(pid, :reply)
    assert Task.await(call, @timeout) == {:ok, [0, 1, 2, 3]}
  end

  test "the lowest failed partition fails the call, which leaves no message", %{ring: ring} do
    start(ring)
    request = fn partition, _key -> if partition > 1, do: raise("in #{partition}") end

    capture_log(fn ->
      Process.flag(:trap_exit, true)
      assert {:error, {:failed, text}} = Ring.call_all(ring, request, @timeout)
      assert text =~ "in 2"
      refute_received _any
    end)
  end

  test "a handler can call other partitions, but not its own or all", %{ring: ring} do
    start(ring)
    echo = fn partition, _key -> partition end

    request = fn _partition, _key ->
      calls = for partition <- 0..1, do: Ring.call_partition(ring, partition, echo, @timeout)
      calls ++ [Ring.call_all(ring, echo, @timeout)]
    end

    assert Ring.call_partition(ring, 0, request, @timeout) ==
             {:ok, [{:error, :calling_self}, {:ok, 1}, {:error, :calling_self}]}
  end
end
