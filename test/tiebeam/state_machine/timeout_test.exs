# A request's timeout holds while the replica is in a callback.
defmodule Tiebeam.StateMachine.TimeoutTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Net, Replicas}
  alias Tiebeam.StateMachine

  @moduletag :extended

  @cluster __MODULE__.Cluster

  defmodule Slow do
    use Tiebeam.StateMachine

    @impl true
    def handle_command({:block, test}, count), do: {:reply, block(test), count}
    def handle_command(:add, count), do: {:reply, count + 1, count + 1}

    @impl true
    def handle_query({:block, test}, _count), do: block(test)
    def handle_query({:report, test}, _count), do: send(test, :queried)
    def handle_query(:count, count), do: count

    defp block(test) do
      send(test, :blocked)
      receive do: (:continue -> :ok)
    end
  end

  setup do
    Support.SingleVoter.start(@cluster)
    replica = start_supervised!({Slow, cluster: @cluster, name: "slow", argument: 0})
    {:ok, 0} = Slow.query(:count, 30_000)
    %{replica: replica}
  end

  defp blocked(replica, function, fun) do
    options = if function == :query, do: [consistency: :local], else: []
    task = Task.async(Slow, function, [{:block, self()}, [timeout: :infinity] ++ options])
    assert_receive :blocked
    fun.()
    send(replica, :continue)
    assert Task.await(task, 30_000) == {:ok, :ok}
  end

  for function <- [:query, :command] do
    test "requests time out behind a slow #{function}", %{replica: replica} do
      blocked(replica, unquote(function), fn ->
        assert Slow.command(:add, 10) == {:error, :unknown}

        for consistency <- [:local, :linear] do
          options = [timeout: 10, consistency: consistency]
          assert Slow.query({:report, self()}, options) == {:error, {:busy, 1}}
        end
      end)

      assert {:ok, _count} = Slow.query(:count, consistency: :linear, timeout: 30_000)
      # Abandoned queries do not run, and late replies are dropped.
      assert Process.info(self(), :messages) == {:messages, []}
    end
  end

  test "a query that expires in the replica does not blame the quorum", %{replica: replica} do
    :sys.suspend(:tiebeam)
    ask = &:gen_server.send_request(replica, {:query, :count, :linear, &1})
    [_in_flight, waiting] = [ask.(30_000), ask.(1)]
    blocked(replica, :query, fn -> {:error, _busy} = Slow.query(:count, 10) end)
    :sys.resume(:tiebeam)
    assert :gen_server.receive_response(waiting, 30_000) == {:reply, {:error, {:busy, 1}}}
  end

  test "the status and the metrics show a replica that is in a callback", %{replica: replica} do
    {:ok, 1} = Slow.command(:add, 30_000)
    %{revision: revision} = StateMachine.info(Slow)

    other =
      start_supervised!({Slow, cluster: @cluster, name: "slow", argument: 0, process: :other})

    blocked(replica, :query, fn ->
      for count <- 2..4, do: {:ok, ^count} = StateMachine.command(other, :add, 30_000)

      assert %{revision: ^revision, commands: 1, lag: 3, bytes: 3, reloads: 0, error: nil} =
               Replicas.status(@cluster, "slow")

      metrics = Tiebeam.Metrics.prometheus(@cluster)

      for {metric, value} <- [
            revision: revision,
            bytes: 3,
            lag: 3,
            reloads_total: 0,
            last_error_seconds: 0
          ],
          do: assert(metrics =~ ~s(\ntiebeam_state_machine_#{metric}{name="slow"} #{value}\n))

      assert ExUnit.CaptureIO.capture_io(fn -> Tiebeam.Status.print(@cluster) end) =~
               ~r/^"slow" +#{revision} +3 +3 +0 +-$/m
    end)

    eventually(fn -> Replicas.status(@cluster, "slow").lag == 0 end)
    for id <- [Slow, :other], do: stop_supervised!(id)
    assert Replicas.status(@cluster, "slow") == nil
  end

  test "the timeout holds for a caller on another node", %{replica: replica} do
    peer = BeamMember.start_node(Net.name("caller"))
    call = &Beam.on(peer, StateMachine, &1, [{Slow, node()}, &2, &3], 60_000)
    assert call.(:query, :count, 30_000) == {:ok, 0}

    blocked(replica, :query, fn ->
      assert call.(:query, :count, 10) == {:error, {:busy, 1}}
      assert call.(:command, :add, 10) == {:error, :unknown}
    end)
  end
end
