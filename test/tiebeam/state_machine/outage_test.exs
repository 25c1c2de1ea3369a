# A request that was never sent blames the missing quorum, whatever the replica does meanwhile.
defmodule Tiebeam.StateMachine.OutageTest do
  use Support.NodeCase

  alias Tiebeam.StateMachine

  @moduletag :extended

  @cluster __MODULE__.Cluster

  defmodule Slow do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(:add, count), do: {:reply, count + 1, count + 1}
  end

  test "a command behind a slow callback fails as any other in an outage" do
    voters = [node(), :"absent@127.0.0.1"]
    start_supervised!({Tiebeam, name: @cluster, voters: voters, data_dir: :memory})
    replica = start_supervised!({Slow, cluster: @cluster, name: "slow", argument: 0})
    {:error, outage} = Slow.command(:add, 10)
    assert outage != :unknown

    # Without a quorum, no query gets as far as its callback.
    test = self()

    callback = fn state ->
      send(test, :blocked)
      StateMachine.Call.measure(fn -> Process.sleep(500) end)
      state
    end

    task = Task.async(:sys, :replace_state, [replica, callback])
    assert_receive :blocked
    assert Slow.command(:add, 10) == {:error, outage}
    Task.await(task, 30_000)
  end
end
