defmodule Tiebeam.Lock.TransactionTest do
  use Support.NodeCase

  import ExUnit.CaptureLog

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

  test "logs a lost lock, and leaves no message behind" do
    stop = fn -> stop_supervised!({Tiebeam, @cluster}) end
    assert capture_log(fn -> :ok = Lock.trans(@cluster, "a", stop) end) =~ ~s(lost the lock "a")
    refute_received _message
  end

  test "raises on an invalid name" do
    assert_raise ArgumentError, ~r/failed to acquire the lock/, fn ->
      Lock.trans(@cluster, fn -> :name end, fn -> :ran end)
    end
  end
end
