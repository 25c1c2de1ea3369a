# A command that fails harms only its caller or, if its sender is gone, only its machine.
defmodule Tiebeam.StateMachine.FailureTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.Replicas
  alias Tiebeam.{KV, StateMachine}

  @moduletag :capture_log

  @cluster __MODULE__.Cluster

  defmodule Stock do
    use StateMachine

    @impl true
    def handle_command({:add, count}, stock), do: {:reply, :ok, stock + count}
    def handle_command(:take, stock) when stock > 0, do: {:reply, stock - 1, stock - 1}
    def handle_command({:set, stock}, _stock), do: {:reply, :ok, stock}
    def handle_command(:closure, stock), do: {:reply, :ok, fn -> stock end}
    def handle_command({:raise, text}, _stock), do: raise(text)
    def handle_command(:throw, stock), do: throw(stock)
    def handle_command(:exit, _stock), do: exit(:normal)
    def handle_command(:no_reply, stock), do: stock

    # Only the replica with this name has the clause.
    def handle_command({:only_on, name}, stock) do
      {:registered_name, ^name} = Process.info(self(), :registered_name)
      {:reply, :ok, stock + 100}
    end

    def handle_command(:clear, _stock),
      do: {:reply, :persistent_term.get({__MODULE__, :fixed}), 0}

    @impl true
    def handle_query(:count, stock), do: stock
  end

  setup do
    Support.SingleVoter.start(@cluster)
    on_exit(fn -> :persistent_term.erase({Stock, :fixed}) end)
  end

  defp start(options \\ []) do
    child = {Stock, [cluster: @cluster, name: "stock", argument: 0] ++ options}
    start_supervised!(child, restart: :temporary)
  end

  defp failure, do: Replicas.status(@cluster, "stock").failure

  defp healthy?, do: passes?("health")

  defp passes?(path) do
    options = Tiebeam.Plug.Health.init(cluster: @cluster)
    elem(Tiebeam.Plug.Health.answer(options, [path]), 0) == 200
  end

  defp log(commands) do
    batch = :erlang.term_to_binary(commands)
    {:ok, revision} = KV.put(@cluster, "tiebeam/machine/stock/c/0/0", batch, timeout: 30_000)
    revision
  end

  # Ends the wait for a withdrawal.
  defp await_halt(replica) do
    eventually(fn ->
      Replicas.advance(replica, 1_000)
      failure()
    end)
  end

  test "a failing command is refused and not logged" do
    start()
    {:ok, :ok} = Stock.command({:add, 1}, 30_000)

    for command <- [{:add, "7"}, :unknown, :throw, :exit, :no_reply, {:raise, <<255>>}] do
      assert {:error, {:failed, text}} = Stock.command(command, 30_000)
      assert text =~ inspect(command) and String.valid?(text)
    end

    assert {:error, {:failed, _text}} = Stock.command({:set, :atomics.new(1, [])})
    assert {:ok, [_batch]} = KV.list(@cluster, "tiebeam/machine/stock/")
    assert Stock.query(:count) == {:ok, 1}
  end

  test "commands that fail only after each other fail only their callers" do
    replicas = [start(snapshot_every: 7), start(snapshot_every: 7, process: :other)]
    send = &StateMachine.command(Enum.at(replicas, rem(&1, 2)), &2, 30_000)

    for _round <- 1..5 do
      {:ok, :ok} = Stock.command({:set, 5}, 30_000)
      takes = for caller <- 1..20, do: Task.async(fn -> send.(caller, :take) end)
      others = for caller <- 1..20, do: Task.async(fn -> send.(caller, {:add, 0}) end)

      {taken, refused} =
        takes |> Task.await_many(60_000) |> Enum.split_with(&match?({:ok, _}, &1))

      assert Enum.sort(taken) == for(left <- 0..4, do: {:ok, left})
      assert Enum.all?(refused, &match?({:error, {:failed, _}}, &1))
      assert Enum.uniq(Task.await_many(others, 60_000)) == [{:ok, :ok}]
    end

    for replica <- replicas, do: assert(StateMachine.query(replica, :count) == {:ok, 0})
    assert %{reloads: 0, failure: nil} = Replicas.status(@cluster, "stock")
  end

  test "a command is tried after its replica's batches in flight, also after another's batch" do
    alias Tiebeam.StateMachine.Checks
    take = [:erlang.term_to_binary(:take)]
    assert {[], checks} = Checks.check([], Stock, 2, 0, take, [])
    foreign = :erlang.term_to_binary([:take])
    assert {{:ok, [1], 1}, checks} = Checks.apply_batch(checks, Stock, 2, nil, foreign)
    assert {[{0, _text}], checks} = Checks.check(checks, Stock, 1, 1, take, [0])
    assert Checks.apply_batch(checks, Stock, 1, 0, foreign) == {{:ok, [0], 0}, []}

    # A batch that was not written no longer counts.
    assert {[], _checks} = Checks.check(checks, Stock, 1, 2, take, [])
  end

  test "a command of a lagging replica passes or fails on the current state" do
    [lagging, other] = [start(), start(process: :other)]

    for {stock, expected} <- [{2, :ok}, {0, :error}] do
      {:ok, _stock} = Stock.query(:count, 30_000)
      :sys.suspend(lagging)
      request = {:command, :erlang.term_to_binary(:take), 30_000}
      request = :gen_server.send_request(lagging, request)
      {:ok, :ok} = StateMachine.command(other, {:set, stock}, 30_000)
      :sys.resume(lagging)
      assert {:reply, {^expected, _reply}} = :gen_server.receive_response(request, 30_000)
    end

    assert failure() == nil
  end

  test "a replica that stops withdraws its failing command first" do
    [stopping, other] = [start(), start(process: :other)]
    {:ok, :ok} = Stock.command({:set, 1}, 30_000)
    :sys.suspend(stopping)
    request = {:command, :erlang.term_to_binary(:take), 30_000}
    request = :gen_server.send_request(stopping, request)
    {:ok, 0} = StateMachine.command(other, :take, 30_000)

    # The command passes its trial, and is in flight at the stop.
    server = Tiebeam.Table.process(@cluster)
    :sys.suspend(server)
    :sys.resume(stopping)
    assert %{commands: 1} = StateMachine.info(stopping)
    Process.exit(stopping, :shutdown)
    :sys.resume(server)

    assert {:reply, {:error, {:failed, _text}}} = :gen_server.receive_response(request, 30_000)
    assert StateMachine.query(other, :count, 30_000) == {:ok, 0}
  end

  test "replicas that send at the same time give each command its own position" do
    replicas = [start(), start(process: :other)]
    {:ok, :ok} = Stock.command({:set, 400}, 30_000)
    take = &StateMachine.command(Enum.at(replicas, rem(&1, 2)), :take, 30_000)
    replies = Task.async_stream(1..400, take, max_concurrency: 16, timeout: :infinity)
    assert Enum.sort(replies) == for(left <- 0..399, do: {:ok, {:ok, left}})
  end

  test "a replica that has applied a withdrawn command reloads" do
    [strict, lenient] = [start(), start(process: :lenient)]
    log([{:only_on, :lenient}])
    assert StateMachine.query(lenient, :count, 30_000) == {:ok, 100}
    waiting = Task.async(StateMachine, :query, [strict, :count, 30_000])

    text =
      ExUnit.CaptureLog.capture_log(fn ->
        {:ok, _revision} = KV.delete(@cluster, "tiebeam/machine/stock/c/0/0", timeout: 30_000)
        assert StateMachine.query(lenient, :count, 30_000) == {:ok, 0}
      end)

    assert text =~ "which were then withdrawn"
    assert Task.await(waiting, 30_000) == {:ok, 0}
  end

  test "a running node keeps serving, even if its halted replica restarts" do
    replica = start()
    {:ok, 0} = Stock.query(:count, 30_000)
    eventually(fn -> passes?("serving") and passes?("ready") end)
    log([:clear])
    await_halt(replica)
    assert passes?("serving") and passes?("ready")

    stop_supervised!(Stock)
    eventually(fn -> not :ets.member(Tiebeam.Table.members_of(@cluster), {:machine, Stock}) end)
    await_halt(start())
    assert passes?("serving") and passes?("ready")
  end

  test "a node does not serve before its replica has replayed the log" do
    log([:clear])
    replica = start()
    refute passes?("serving") or passes?("ready")
    await_halt(replica)
    refute passes?("serving") or passes?("ready")

    {:ok, _revision} = KV.delete(@cluster, "tiebeam/machine/stock/c/0/0", timeout: 30_000)
    eventually(fn -> passes?("serving") and healthy?() end)
  end

  test "another's command halts the machine until its code can apply it" do
    replica = start()
    revision = log([{:add, 1}, :clear, {:add, 2}])
    await_halt(replica)

    assert_halted = fn ->
      assert {:error, {:halted, text}} = Stock.query(:count, 30_000)
      assert text =~ "the command :clear"
      assert text =~ "`tiebeam withdraw #{node()} #{revision} 1`"
      assert Stock.query(:count, consistency: :local) == {:error, {:halted, text}}
      assert Stock.command({:add, 100}) == {:error, {:halted, text}}
      eventually(fn -> (failure() || "") =~ "the command :clear" end)
      refute healthy?()
    end

    assert_halted.()
    assert Process.alive?(replica)
    stop_supervised!(Stock)
    replica = start()
    await_halt(replica)
    assert_halted.()

    :persistent_term.put({Stock, :fixed}, true)
    Replicas.advance(replica, 30_000)
    assert Stock.query(:count, 30_000) == {:ok, 2}
    eventually(&healthy?/0)
  end

  test "a state without an encoding gets no snapshot, and keeps working" do
    start(snapshot_every: 1)
    assert Stock.command(:closure, 30_000) == {:ok, :ok}
    eventually(fn -> (failure() || "") =~ "not plain data" end)
    assert {:error, {:failed, _text}} = StateMachine.info(Stock)
    assert Stock.command({:set, 1}) == {:ok, :ok}
    eventually(fn -> failure() == nil and StateMachine.info(Stock).snapshot == 2 end)
  end

  test "a replica is failing while it is down, and after three crashes" do
    for crashes <- 1..3 do
      replica = start()
      assert failure() == nil
      Process.exit(replica, {:crash, crashes})
      eventually(fn -> (Replicas.status(@cluster, "stock")[:failure] || "") =~ "#{crashes}" end)
      refute healthy?()
    end

    start()
    assert failure() =~ "{:crash, 3}"
    stop_supervised!(Stock)
    eventually(&healthy?/0)
  end

  test "a replica that exits with its owner is not down" do
    test = self()

    owner =
      spawn(fn ->
        send(test, Stock.start_link(cluster: @cluster, name: "stock", argument: 0))
        Process.sleep(:infinity)
      end)

    assert_receive {:ok, _replica}, 30_000
    Process.exit(owner, :crash)
    table = Tiebeam.Table.members_of(@cluster)
    eventually(fn -> not :ets.member(table, {:machine, Stock}) end)
    assert Tiebeam.Table.Machines.failing(@cluster) == []
  end
end
