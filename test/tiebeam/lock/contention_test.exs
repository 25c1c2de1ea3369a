defmodule Tiebeam.Lock.ContentionTest do
  use Support.NodeCase

  import Support.Monitor

  alias Support.SingleVoter
  alias Tiebeam.{Lock, Registry}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  setup do: SingleVoter.start(@cluster)

  defp pending_calls, do: :ets.info(:sys.get_state(:tiebeam).calls.pending, :size)

  test "a caller that exits leaves the queue, and its function never starts" do
    {:ok, token} = Lock.acquire(@cluster, "a")
    test = self()

    for function <- [:with, :trans], reason <- [:shutdown, :kill] do
      arguments = [@cluster, "a", [timeout: :infinity], &send(test, {:started, &1})]
      caller = spawn(Lock, function, arguments)
      eventually(fn -> pending_calls() == 1 end)
      Process.exit(caller, reason)
      eventually(fn -> pending_calls() == 0 end)
    end

    :ok = Lock.release(@cluster, "a", token)
    assert {:ok, _token} = Lock.try_acquire(@cluster, "a")
    refute_received {:started, _token}
  end

  test "a caller that exits after the grant has its function killed" do
    test = self()

    work = fn _token ->
      send(test, {:started, self()})
      Process.sleep(:infinity)
    end

    caller = spawn(Lock, :with, [@cluster, "a", work])
    assert_receive {:started, worker}
    monitor = monitor_alive(worker)
    Process.exit(caller, :kill)
    assert_receive {:DOWN, ^monitor, :process, _worker, :killed}
    assert {:ok, _token} = Lock.acquire(@cluster, "a", timeout: 30_000)
  end

  test "a caller can catch a failed wait, and gets no exit signal" do
    Process.flag(:trap_exit, true)
    assert {:ok, _token} = Lock.with(@cluster, "a", & &1)
    assert {%ArgumentError{}, _stack} = catch_exit(Lock.with(@cluster, "a", [ttl: 0], & &1))
    {:ok, _token} = Lock.acquire(@cluster, "a")
    assert Lock.with(@cluster, "a", [timeout: 10], & &1) == {:error, :held}
    refute_received {:EXIT, _guard, _reason}
  end

  test "waiters that time out together find the lock held" do
    {:ok, _token} = Lock.acquire(@cluster, "a")
    tasks = for _ <- 1..10, do: Task.async(Lock, :acquire, [@cluster, "a", [timeout: 50]])
    assert Enum.uniq(Task.await_many(tasks, 30_000)) == [{:error, :held}]
  end

  test "a TTL is granted or refused, and the error names the range" do
    for ttl <- [500, 64_800_000], do: assert({:ok, _} = Lock.acquire(@cluster, ttl, ttl: ttl))

    for ttl <- [nil, 0, 499, 64_800_001] do
      assert_raise ArgumentError, ~r/from 500 to 64800000/, fn ->
        Lock.renew(@cluster, "a", 1, ttl)
      end
    end
  end

  test "register_with_retry accepts any number as its timeout, and :infinity" do
    for timeout <- [-3, 0, 2500.0, :infinity], scope <- [:default, :strong] do
      options = [timeout: timeout, scope: scope]
      assert Registry.register_with_retry(@cluster, timeout, self(), nil, options) == :ok
    end
  end
end
