defmodule Tiebeam.Lock.TransactionTest do
  use Support.NodeCase

  alias Support.{Holder, SingleVoter}
  alias Tiebeam.Lock

  @cluster Transaction.Cluster

  setup do: SingleVoter.start(@cluster)

  test "runs in the caller, and holds the lock until the outermost call returns" do
    result =
      Lock.trans(@cluster, "a", fn token ->
        assert Lock.trans(@cluster, "a", & &1) == token
        assert [%{name: "a", token: ^token}] = Lock.list(@cluster)
        self()
      end)

    assert result == self()
    assert Lock.list(@cluster) == []
  end

  test "an atom and its string are one lock, and one strong name" do
    Lock.trans(@cluster, {:account, %{id: 7}}, fn token ->
      assert Lock.trans(@cluster, {"account", %{"id" => 7}}, & &1) == token
      assert Lock.try_acquire(@cluster, {"account", %{id: 7}}) == {:error, :held}
      assert Lock.acquire(@cluster, {:account, %{"id" => 7}}, timeout: 200) == {:error, :held}
    end)

    assert {:ok, _token} = Lock.acquire(@cluster, {"account", %{"id" => 7}})

    holder = start_supervised!({Agent, fn -> nil end})
    register = &Tiebeam.Registry.register(@cluster, &1, &2, nil, scope: :strong)
    assert register.(:primary, holder) == :ok
    assert register.("primary", self()) == {:error, {:taken, holder}}
    assert Tiebeam.Registry.whereis(@cluster, "primary", scope: :strong) == nil
    stop_supervised!(Agent)
    assert register.("primary", self()) == :ok
  end

  test "releases the lock, and lets a failure through" do
    assert_raise RuntimeError, fn -> Lock.trans(@cluster, "a", fn -> raise "sold out" end) end
    assert catch_throw(Lock.trans(@cluster, "a", fn -> throw(:out) end)) == :out
    assert catch_exit(Lock.trans(@cluster, "a", fn -> exit(:out) end)) == :out
    assert Lock.list(@cluster) == []
  end

  test "waits for the holder, up to a timeout" do
    {holder, {:ok, _token}} = Holder.start(Lock, :acquire, [@cluster, "a"])

    waiting =
      Task.async(fn -> Lock.trans(@cluster, "a", [timeout: :infinity], fn -> :ran end) end)

    assert Lock.trans(@cluster, "a", [timeout: 50], fn -> :ran end) == :aborted
    assert Task.yield(waiting, 0) == nil
    Process.exit(holder, :kill)
    assert Task.await(waiting, 30_000) == :ran
  end

  test "keeps waiting through a crash of the cluster's server" do
    {_holder, {:ok, _token}} = Holder.start(Lock, :acquire, [@cluster, "a"])
    waiting = Task.async(fn -> Lock.trans(@cluster, "a", fn -> :ran end) end)
    server = Process.whereis(:tiebeam)
    eventually(fn -> waiting.pid in elem(Process.info(server, :monitored_by), 1) end)
    Process.exit(server, :kill)
    assert Task.await(waiting, 60_000) == :ran
  end

  test "excludes concurrent callers" do
    counter = :counters.new(1, [])

    increment = fn ->
      value = :counters.get(counter, 1)
      :erlang.yield()
      :counters.put(counter, 1, value + 1)
    end

    tasks = for _ <- 1..50, do: Task.async(fn -> Lock.trans(@cluster, "a", increment) end)
    Task.await_many(tasks, 60_000)
    assert :counters.get(counter, 1) == 50
  end

  test "leaves no message, link, monitor or process behind" do
    Process.flag(:trap_exit, true)
    before = Process.info(self(), [:messages, :links, :monitors])
    {:monitored_by, watchers} = Process.info(self(), :monitored_by)
    monitored_by = fn -> elem(Process.info(self(), :monitored_by), 1) -- watchers end

    [guard] =
      Lock.trans(@cluster, "a", fn ->
        eventually(fn -> with [] <- monitored_by.(), do: nil end)
      end)

    assert Process.info(self(), [:messages, :links, :monitors]) == before
    refute Process.alive?(guard)
  end

  test "the exit of the caller releases the lock" do
    {caller, _monitor} = hold(false)
    Process.exit(caller, :kill)
    assert Lock.trans(@cluster, "a", fn -> :ran end) == :ran
  end

  for {traps?, reason} <- [{false, {:lock_lost, "a"}}, {true, :killed}] do
    test "the caller exits with #{inspect(reason)} if the cluster stops" do
      {_caller, monitor} = hold(unquote(traps?))
      stop_supervised!({Tiebeam, @cluster})
      assert_receive {:DOWN, ^monitor, :process, _caller, unquote(reason)}
    end
  end

  test "the caller exits if the cluster is killed" do
    {_caller, monitor} = hold(false)
    Process.exit(Process.whereis(Tiebeam.Raft.Watchdog.process(@cluster)), :kill)
    Process.exit(Process.whereis(@cluster), :kill)
    assert_receive {:DOWN, ^monitor, :process, _caller, {:lock_lost, "a"}}
  end

  defp hold(traps?) do
    test = self()

    caller =
      spawn_monitor(fn ->
        Process.flag(:trap_exit, traps?)

        Lock.trans(@cluster, "a", fn ->
          send(test, :holding)
          Process.sleep(:infinity)
        end)
      end)

    assert_receive :holding
    caller
  end

  test "raises on an invalid name" do
    assert_raise ArgumentError, ~r/failed to acquire the lock/, fn ->
      Lock.trans(@cluster, fn -> :name end, fn -> :ran end)
    end
  end
end
