defmodule Tiebeam.Raft.TimedCallTest do
  use Support.NodeCase, async: true

  import Tiebeam.Test, only: [start_node: 1, call: 4, pause_node: 1, resume_node: 1]

  alias Support.Holder
  alias Tiebeam.Lock
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Raft.TimedCall

  @moduletag :extended

  @cluster __MODULE__.Cluster

  test "a request that times out during a long pause returns an error" do
    node = start_node(children: [{Tiebeam, name: @cluster, expect: 1, session_ttl: 120_000}])
    acquire = &[Lock, :acquire, [@cluster, "lock", [timeout: &1]]]
    assert {_holder, {:ok, _token}} = call(node, Holder, :start, acquire.(30_000))
    waiter = call(node, Holder, :start_async, acquire.(3_000))
    eventually(fn -> call(node, FencedCall, :inside?, [waiter]) end)

    # The caller wakes before the server, as it may on a busy node.
    call(node, :sys, :suspend, [:tiebeam])
    pause_node(node)
    # The duration of the fault: longer than the timeout and the margin together.
    Process.sleep(8_500)
    resume_node(node)
    call(node, Process, :sleep, [100])
    call(node, :sys, :resume, [:tiebeam])

    assert call(node, Process, :alive?, [waiter])
    assert {:error, _reason} = call(node, Holder, :result, [waiter])
  end

  test "the caller exits if the server is hung, and never gets the late reply" do
    server = start_supervised!({Support.CounterChild, 1})
    :sys.suspend(server)
    assert {:timeout, {GenServer, :call, _}} = catch_exit(TimedCall.call(server, :up, 0))
    :sys.resume(server)
    assert TimedCall.call(server, :up, 30_000) == 2
    refute_received _message
  end

  test "the caller exits if the server is down" do
    server = spawn(fn -> receive do: (_request -> exit(:crash)) end)

    for {server, reason} <- [{server, :crash}, {server, :noproc}, {:absent, :noproc}] do
      assert {^reason, {GenServer, :call, _}} = catch_exit(TimedCall.call(server, :up, 30_000))
    end
  end
end
