defmodule Tiebeam.RustService.BatcherTest do
  use ExUnit.Case, async: true

  alias Tiebeam.RustService.Batcher

  setup do
    {pid, _queued} = batcher = Batcher.start_link()
    %{pid: pid, batcher: batcher}
  end

  defp call(argument), do: {:call, :erlang.alias(), self(), :echo, [argument], %{}}

  defp batches(0), do: []

  defp batches(count) do
    assert_receive [_ | _] = batch
    [batch | batches(count - length(batch))]
  end

  test "queued requests are batched in order, and bypass a full queue", context do
    requests = Enum.map(1..10_000, &call/1)
    :erlang.suspend_process(context.pid)

    for request <- requests ++ [call(:extra)],
        do: Batcher.deliver(context.batcher, self(), request)

    assert_received {:call, _, _, :echo, [:extra], _}

    :erlang.resume_process(context.pid)
    batches = batches(10_000)
    assert Enum.concat(batches) == requests
    assert length(batches) < 1_000

    Batcher.deliver(context.batcher, self(), call(:alone))
    assert_receive [{:call, _, _, :echo, [:alone], _}]
  end

  test "a large request is sent by its caller", context do
    request = call(Enum.to_list(1..10_000))
    assert Batcher.deliver(context.batcher, self(), request) == :ok
    assert_received ^request
  end

  test "calls to a disconnected instance are reported as not sent", context do
    gone = :erlang.binary_to_term(<<131, 88, 119, 14, "gone@127.0.0.1", 1::32, 0::32, 1::32>>)
    {:call, alias, _, _, _, _} = request = call(1)
    Batcher.deliver(context.batcher, gone, {:cancel, make_ref()})
    Batcher.deliver(context.batcher, gone, request)
    assert_receive {^alias, :failed, :not_sent}
  end

  test "the batcher exits with its owner" do
    {pid, _queued} = Task.await(Task.async(&Batcher.start_link/0))
    monitor = Process.monitor(pid)
    assert_receive {:DOWN, ^monitor, :process, ^pid, _reason}
  end
end
