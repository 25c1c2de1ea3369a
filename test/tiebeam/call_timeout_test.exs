defmodule Tiebeam.CallTimeoutTest do
  use ExUnit.Case

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Group, Lock, Pool, Ring, Singleton}

  @cluster __MODULE__.Cluster

  defmodule Handler do
    use Ring

    @impl true
    def handle_call(_partition, _key, :get, state), do: {:reply, 0, state}
  end

  setup_all do: Support.SingleVoter.start(@cluster)

  test "every call takes a timeout as GenServer.call/3 does, or as an option" do
    options = &[cluster: @cluster, name: &1, settle: 0]
    start_supervised!({Singleton, [child: {Counter, 1}] ++ options.("singleton")})
    start_supervised!({Pool, [child: {Counter, 1}] ++ options.("pool")})
    start_supervised!({Ring, [handler: Handler, partitions: 1] ++ options.("ring")})
    start_supervised!({DynamicSupervisor, options.("supervisor")})
    {:ok, child} = DynamicSupervisor.start_child({@cluster, "supervisor"}, Counter.spec(1))
    :ok = Group.join(@cluster, "group", child)

    calls = [
      &Singleton.call({@cluster, "singleton"}, :get, &1),
      &Pool.call({@cluster, "pool"}, :get, &1),
      &Ring.call({@cluster, "ring"}, "key", :get, &1),
      &DynamicSupervisor.call({@cluster, "supervisor"}, 1, :get, &1),
      &with([{^child, result}] <- Group.call(@cluster, "group", :get, &1), do: result)
    ]

    for call <- calls do
      for timeout <- [30_000, :infinity],
          options <- [timeout, [timeout: timeout]],
          do: assert(call.(options) == {:ok, 0})

      for options <- [-1, [timeout: "1"]] do
        assert_raise ArgumentError, ~r/milliseconds or :infinity/, fn -> call.(options) end
      end
    end
  end

  test "a lock can be awaited without a timeout" do
    {:ok, token} = Lock.acquire(@cluster, "lock", timeout: :infinity)
    waiter = Task.async(Lock, :acquire, [@cluster, "lock", [timeout: :infinity]])
    :ok = Lock.release(@cluster, "lock", token, timeout: :infinity)
    assert {:ok, next} = Task.await(waiter, 30_000)
    assert next > token
  end
end
