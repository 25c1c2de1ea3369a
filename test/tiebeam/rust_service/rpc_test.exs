defmodule Tiebeam.RustService.RpcTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.Scratch

  Support.RustService.define(Service, max_calls: 1, timeout: 30_000)

  setup do
    start_supervised!(Service)
    node = Service.node()
    %{node: node, rpc: &:rpc.call(node, :test_service, &1, &2, 30_000)}
  end

  defp reason({:badrpc, {:EXIT, {reason, _stack}}}), do: reason

  test "results and errors reach the RPC caller", %{node: node, rpc: rpc} do
    assert rpc.(:add, [2, 3]) == 5
    assert :rpc.block_call(node, :test_service, :parse, [~c"7"]) == {:ok, 7}
    assert {:bad_argument, "b", _message} = reason(rpc.(:add, [2, :a]))
    assert reason(rpc.(:panic, [])) == {:panic, "in a thread"}
    assert reason(rpc.(:add, [2])) == :undef
  end

  test "a stream is a bounded list", %{rpc: rpc} do
    assert rpc.(:numbers, [5_000, "/"]) == Enum.to_list(1..5_000)
    assert rpc.(:lines, [""]) == {:error, "no lines"}
    endless = rpc.(:repeat, [:binary.copy("x", 1_000_000)])
    assert {:bad_reply, "the stream exceeds the limit" <> _} = reason(endless)
  end

  test "RPC calls honour method limits and cancellation", %{rpc: rpc} do
    arguments = [self(), Scratch.path()]
    caller = spawn(fn -> rpc.(:block, arguments) end)
    assert_receive :started
    assert {:overloaded, _text} = reason(rpc.(:block, arguments))
    assert %{reason: :overloaded} = catch_error(apply(Service, :block, arguments))
    Process.exit(caller, :kill)
    assert_receive :dropped
  end

  test "a disconnect closes only earlier handles", %{node: node, rpc: rpc} do
    earlier = List.last(rpc.(:counters, [:binary.copy(<<1>>, 1_000)]))
    Node.disconnect(node)
    later = eventually(fn -> with {:badrpc, _reason} <- rpc.(:counter, [2]), do: nil end)
    assert reason(rpc.(:sum, [[earlier]])) == {:bad_handle, :closed}
    eventually(fn -> :rpc.call(node, :tiebeam_handle, :count, []) == 1 end)
    assert rpc.(:sum, [[later]]) == 2
  end

  test "the caller owns the handles in a result", %{node: node, rpc: rpc} do
    counter = rpc.(:counter, [1])
    Task.await(Task.async(fn -> rpc.(:counter, [2]) end), 30_000)
    :rpc.block_call(node, :test_service, :counter, [3])
    eventually(fn -> :rpc.call(node, :tiebeam_handle, :count, []) == 1 end)

    assert rpc.(:sum, [[Service.increment(counter)]]) == 2
    assert :rpc.call(node, :tiebeam_handle, :close, [counter]) == :ok
    assert reason(rpc.(:sum, [[counter]])) == {:bad_handle, :closed}
  end
end
