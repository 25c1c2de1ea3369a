# A request that was never sent blames the missing quorum, whatever the replica does meanwhile.
defmodule Tiebeam.StateMachine.OutageTest do
  use Support.NodeCase

  @cluster __MODULE__.Cluster

  defmodule Slow do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(:add, count), do: {:reply, count + 1, count + 1}

    @impl true
    def handle_query({:sleep, milliseconds}, _count), do: Process.sleep(milliseconds)
  end

  test "a command behind a slow query fails as any other in an outage" do
    voters = [node(), :"absent@127.0.0.1"]
    start_supervised!({Tiebeam, name: @cluster, voters: voters, data_dir: :memory})
    replica = start_supervised!({Slow, cluster: @cluster, name: "slow", argument: 0})
    :sys.replace_state(replica, &%{&1 | catching_up?: false})
    {:error, outage} = Slow.command(:add, 10)
    assert outage != :unknown

    query = :gen_server.send_request(replica, {:query, {:sleep, 500}, :local, 30_000})
    assert Slow.command(:add, 10) == {:error, outage}
    assert :gen_server.receive_response(query, 30_000) == {:reply, {:ok, :ok}}
  end
end
