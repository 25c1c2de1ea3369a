# Requests that are routed to the process that sends them.
defmodule Tiebeam.Placement.CallingSelfTest do
  use Support.NodeCase

  alias Tiebeam.{DynamicSupervisor, Pool, Ring, Singleton}

  @cluster MyApp.Cluster
  @timeout 30_000

  # Runs each function that it gets in a call, and counts the other requests.
  defmodule Counter do
    use GenServer

    def start_link(_argument), do: GenServer.start_link(__MODULE__, 0)
    def init(count), do: {:ok, count}
    def handle_call(:add, _from, count), do: {:reply, count + 1, count + 1}
    def handle_call(fun, _from, count), do: {:reply, fun.(), count}
    def handle_cast(:add, count), do: {:noreply, count + 1}
  end

  defmodule Partition do
    use Tiebeam.Ring

    def handle_call(_partition, _key, request, count),
      do: Counter.handle_call(request, nil, count)

    def handle_cast(_partition, _key, request, count), do: Counter.handle_cast(request, count)
  end

  setup_all do: Support.SingleVoter.start(@cluster)
  setup do: %{task: {@cluster, "task#{System.unique_integer([:positive])}"}}

  defp start(module, {cluster, name}, options),
    do: start_supervised!({module, [cluster: cluster, name: name] ++ options})

  defp assert_refused(call, cast) do
    assert call.(fn -> call.(:add) end) == {:ok, {:error, :calling_self}}
    assert call.(:add) == {:ok, 1}
    assert call.(fn -> cast.(:add) end) == {:ok, :ok}
    assert call.(:add) == {:ok, 3}
  end

  for consistency <- [:strong, :eventual] do
    test "a child with #{consistency} consistency cannot call itself", %{task: task} do
      start(DynamicSupervisor, task, consistency: unquote(consistency), settle: 0)
      call = &DynamicSupervisor.call(task, 1, &1, start: Counter, timeout: @timeout)
      assert_refused(call, &DynamicSupervisor.cast(task, 1, &1, @timeout))
    end

    test "a singleton with #{consistency} consistency cannot call itself", %{task: task} do
      start(Singleton, task, child: Counter, consistency: unquote(consistency), settle: 0)
      assert_refused(&Singleton.call(task, &1, @timeout), &Singleton.cast(task, &1, @timeout))
    end
  end

  for options <- [[], [replicas: 1, settle: 0]] do
    test "a worker of a pool with #{inspect(options)} cannot call itself", %{task: task} do
      start(Pool, task, [child: Counter] ++ unquote(options))
      assert_refused(&Pool.call(task, &1, @timeout), &Pool.cast(task, &1))

      [worker] = Pool.workers(task)
      call_all = fn -> Pool.call(task, :add, route: :all, timeout: @timeout) end
      assert Pool.call(task, call_all, @timeout) == {:ok, [{worker, {:error, :calling_self}}]}
      assert Pool.call(task, :add, @timeout) == {:ok, 4}
    end
  end

  test "a partition cannot call its own keys, but can call others", %{task: task} do
    start(Ring, task, partitions: 2, handler: {Partition, 0}, settle: 0)
    partition = &Tiebeam.Placement.partition(&1, 2)
    {[own, sibling | _], [other | _]} = Enum.split_with(1..20, &(partition.(&1) == 0))
    call = &Ring.call(task, &1, &2, @timeout)

    assert_refused(&call.(own, &1), &Ring.cast(task, own, &1))
    assert call.(own, fn -> call.(sibling, :add) end) == {:ok, {:error, :calling_self}}
    assert call.(own, fn -> call.(other, :add) end) == {:ok, {:ok, 1}}
  end
end
