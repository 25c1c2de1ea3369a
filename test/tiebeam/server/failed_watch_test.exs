# A watch or a subscription whose call exits leaves nothing behind.
defmodule Tiebeam.Server.FailedWatchTest do
  use Support.NodeCase

  alias Support.SingleVoter
  alias Tiebeam.{KV, Leader, Services}

  @moduletag :extended

  @cluster __MODULE__.Cluster

  setup do: SingleVoter.start(@cluster)

  # Reports how a call ends, and later its mailbox.
  defp start_caller(call) do
    test = self()

    spawn_link(fn ->
      send(
        test,
        {self(), try(do: {:returned, call.()}, catch: (:exit, reason -> {:exit, reason}))}
      )

      receive do: (:report -> send(test, {self(), Process.info(self(), :messages)}))
    end)
  end

  defp assert_no_events(callers) do
    :ok = Services.register(@cluster, "api")
    {:ok, _revision} = KV.put(@cluster, "key", 1)

    # Subscribers get the stop of the Raft group, and the leave.
    Tiebeam.subscribe(@cluster)
    Tiebeam.leave(@cluster)
    assert_receive {:tiebeam, @cluster, _event}

    for caller <- callers do
      send(caller, :report)
      assert_receive {^caller, {:messages, messages}}
      assert messages == []
    end
  end

  test "after a timeout" do
    :sys.suspend(:tiebeam)

    callers =
      Enum.map(
        [
          fn -> Services.watch(@cluster) end,
          fn -> KV.watch(@cluster, "") end,
          fn -> Tiebeam.subscribe(@cluster) end,
          fn -> Leader.subscribe(@cluster) end
        ],
        &start_caller/1
      )

    for caller <- callers, do: assert_receive({^caller, {:exit, {:timeout, _call}}})
    :sys.resume(:tiebeam)
    eventually(fn -> Leader.leader?(@cluster) end)
    assert_no_events(callers)
  end

  test "after a crash of the server between the start of a service watch and its reply" do
    server = Process.whereis(:tiebeam)
    :sys.suspend(server)
    caller = start_caller(fn -> Services.watch(@cluster) end)

    # The server handles the request on behalf of the caller, and dies before it replies.
    [{:revocable, _flag, {:watch_services, watch}}] =
      eventually(fn ->
        {:messages, messages} = Process.info(server, :messages)
        with [] <- for({:"$gen_call", {^caller, _tag}, request} <- messages, do: request), do: nil
      end)

    :sys.replace_state(server, fn state ->
      Services.Watches.watch(state.names.notifier.services, caller, watch)
      state
    end)

    Process.exit(server, :kill)
    assert_receive {^caller, {:exit, {:killed, _call}}}
    eventually(fn -> Leader.leader?(@cluster) end)
    assert_no_events([caller])
  end
end
