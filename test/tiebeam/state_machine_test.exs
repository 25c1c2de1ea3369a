defmodule Tiebeam.StateMachineTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.{Bank, Replicas}
  alias Tiebeam.{KV, StateMachine}

  @cluster __MODULE__.Cluster

  setup_all do: Support.SingleVoter.start(@cluster)

  setup do
    %{name: "bank#{System.unique_integer([:positive])}"}
  end

  defp bank(name, options \\ []),
    do: start_supervised!({Bank, [cluster: @cluster, name: name] ++ options})

  defp keys(name) do
    {:ok, rows} = KV.list(@cluster, "tiebeam/machine/#{name}/")
    for {key, _value, _revision} <- rows, do: key
  end

  test "commands apply in order and queries see them", %{name: name} do
    bank(name)
    assert Bank.command({:deposit, "a", 5}) == {:ok, :ok}
    assert Bank.command({:transfer, "a", "b", 2}) == {:ok, :ok}
    assert Bank.command({:transfer, "a", "b", 9}, timeout: 10_000) == {:ok, :insufficient}
    assert Bank.query({:balance, "a"}) == {:ok, 3}
    assert Bank.query({:balance, "b"}, consistency: :local) == {:ok, 2}
    assert {:error, {:failed, text}} = Bank.query(:what)
    assert text =~ "FunctionClauseError"
    assert %{commands: 3, snapshot: nil} = StateMachine.info(Bank)
  end

  defmodule Pages do
    use StateMachine
    def init(_argument), do: {:ok, []}
    def handle_command({count, text}, _pages), do: {:reply, :ok, List.duplicate(text, count)}
    def handle_query(:count, pages), do: length(pages)
  end

  @tag :capture_log
  @tag :full
  test "an oversized machine shrinks and recovers", %{name: name} do
    start = fn -> start_supervised!({Pages, cluster: @cluster, name: name}, id: :pages) end
    resize = &Pages.command({&1, String.duplicate("x", 100 * 1024)}, timeout: 60_000)
    start.()

    assert {:error, {:busy, _}} =
             Enum.find(Stream.map(1..200, fn _ -> resize.(100) end), &(&1 != {:ok, :ok}))

    assert {:error, {:busy, _}} = Pages.command(:raises)

    # A stream of commands that grow the state crowds out neither queries nor one that shrinks it.
    grow = fn -> Stream.repeatedly(fn -> Pages.command({200, :binary.copy("y", 99_000)}) end) end
    busy? = &match?({:error, {:busy, _}}, &1)

    growers =
      for _ <- 1..8, do: Task.async(fn -> grow.() |> Enum.take(20) |> Enum.all?(busy?) end)

    assert Pages.query(:count) == {:ok, 100}
    assert resize.(95) == {:ok, :ok}
    assert Enum.all?(Task.await_many(growers, 60_000))

    stop_supervised!(:pages)
    start.()
    assert {:error, {:busy, _}} = resize.(96)
    for count <- [90, 1, 2], do: assert(resize.(count) == {:ok, :ok})
    eventually(fn -> length(keys(name)) <= 2 end)

    stop_supervised!(:pages)
    start.()
    assert Pages.query(:count) == {:ok, 2}
  end

  test "batched commands get individual replies", %{name: name} do
    bank(name, snapshot_every: 100_000)
    size = &Bank.command({:size, &1}, timeout: 60_000)
    # Waits until the replica is running.
    assert size.("") == {:ok, 0}

    # Only commands that overlap are batched, so all of them queue at the replica first.
    replica = Process.whereis(Bank)
    :sys.suspend(replica)
    tasks = for n <- 1..300, do: Task.async(fn -> size.(String.duplicate("b", n)) end)
    eventually(fn -> elem(Process.info(replica, :message_queue_len), 1) >= 300 end)
    :sys.resume(replica)

    assert Task.await_many(tasks, 90_000) == for(n <- 1..300, do: {:ok, n})
    assert length(keys(name)) < 30
    # Several concurrent commands, each as large as a batch may be.
    large = for _ <- 1..10, do: String.duplicate("l", 100_000)

    for reply <- Task.async_stream(large, size, timeout: 90_000),
        do: assert(reply == {:ok, {:ok, 100_000}})

    assert {:error, {:too_long, :command, _, limit}} =
             Bank.command({:size, String.duplicate("l", 120_000)})

    assert {:ok, _} = Bank.command({:size, String.duplicate("l", limit - 30)})
  end

  test "a replica restores from a compacting snapshot", %{name: name} do
    bank(name, snapshot_every: 20)
    for _ <- 1..50, do: {:ok, :ok} = Bank.command({:deposit, "a", 1})

    eventually(fn ->
      match?(%{snapshot: 40}, StateMachine.info(Bank)) and length(keys(name)) == 11
    end)

    before = StateMachine.info(Bank)

    stop_supervised!(Bank)
    bank(name, snapshot_every: 20)
    assert StateMachine.info(Bank) == before
    assert Bank.query({:balance, "a"}) == {:ok, 50}
    for _ <- 1..10, do: {:ok, :ok} = Bank.command({:deposit, "a", 1})

    eventually(fn ->
      match?(%{snapshot: 60}, StateMachine.info(Bank)) and length(keys(name)) == 1
    end)
  end

  test "a chunked snapshot loads and prunes old chunks", %{name: name} do
    bank(name, snapshot_every: 1)
    {:ok, :ok} = Bank.command({:fill, 700_000})
    eventually(fn -> StateMachine.info(Bank).snapshot == 1 end)
    # The interval of this state is ten times as long.
    {:ok, :ok} = Bank.command({:fill, 600_000})
    for _ <- 1..9, do: {:ok, :ok} = Bank.command({:deposit, "a", 1})
    parts = fn -> @cluster |> KV.list("tiebeam/snapshot/#{name}/") |> elem(1) |> length() end
    eventually(fn -> match?(%{snapshot: 11}, StateMachine.info(Bank)) and parts.() == 6 end)
    stop_supervised!(Bank)
    bank(name, snapshot_every: 1)
    assert {:ok, %{"filled" => filled}} = Bank.query(:all)
    assert byte_size(filled) == 600_000
  end

  test "a diverged replica reloads in place", %{name: name} do
    first = bank(name, snapshot_every: 2)
    second = bank(name, snapshot_every: 2, process: :second_bank)

    log =
      capture_log(fn ->
        assert StateMachine.command(first, :odd) == {:ok, :ok}
        assert StateMachine.command(first, {:deposit, "a", 1}) == {:ok, :ok}
        eventually(fn -> StateMachine.info(second) == StateMachine.info(first) end)
      end)

    assert log =~ "diverged from the snapshot after 2 commands"
    assert log =~ "the order of a map's keys differs between nodes"
    assert StateMachine.command(second, {:deposit, "a", 1}) == {:ok, :ok}
    assert StateMachine.query(second, :all) == StateMachine.query(first, :all)

    stop_supervised!(Bank)
    assert %{reloads: 1, error: error} = Replicas.status(@cluster, name)
    assert error =~ "diverged"
  end

  defmodule Picky do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(:odd, bank), do: {:reply, :ok, bank}
    def handle_command(command, bank), do: Bank.handle_command(command, bank)

    @impl true
    defdelegate handle_query(query, bank), to: Bank

    @impl true
    def restore(%{"filled" => "x"}), do: raise("unknown field")
    def restore(bank), do: bank
  end

  @tag :capture_log
  test "a replica that cannot load a snapshot waits for the next, or fails to start", %{
    name: name
  } do
    Process.flag(:trap_exit, true)
    {:ok, initial} = Bank.init(nil)
    options = [cluster: @cluster, name: name, snapshot_every: 2, argument: initial]
    bank(name, snapshot_every: 2)
    picky = start_supervised!({Picky, options})

    for command <- [:odd, {:fill, 1}], do: {:ok, :ok} = Bank.command(command)
    eventually(fn -> Picky.query(:total) == {:error, :unreadable} end)
    assert Picky.query(:total, consistency: :local) == {:error, :unreadable}
    assert Picky.command({:deposit, "a", 1}) == {:error, :unreadable}
    assert {:error, {:unreadable, text}} = Picky.start_link([process: :late] ++ options)
    assert text =~ "unknown field"

    for command <- [{:fill, 2}, {:deposit, "a", 5}], do: {:ok, :ok} = Bank.command(command)
    eventually(fn -> StateMachine.query(picky, :total) == {:ok, 5} end)
  end

  defmodule Encodings do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(_padding, state), do: {:reply, :ok, state}

    @impl true
    def handle_query(:encodings, _state), do: Process.get(:encodings, 0)

    @impl true
    def snapshot(state) do
      Process.put(:encodings, Process.get(:encodings, 0) + 1)
      state
    end
  end

  test "a large state is encoded less often, and its log stays short", %{name: name} do
    state = :binary.copy("s", 50 * 64 * 1024)

    start_supervised!(
      {Encodings, cluster: @cluster, name: name, argument: state, snapshot_every: 1}
    )

    for _ <- 1..120, do: {:ok, :ok} = Encodings.command(nil, 60_000)
    # The initial state, and those after 1, 51 and 101 commands.
    assert Encodings.query(:encodings, 60_000) == {:ok, 4}

    # These reach 4 MiB before the next 50 commands.
    padding = :binary.copy("p", 109 * 1024)
    for _ <- 1..31, do: {:ok, :ok} = Encodings.command(nil, 60_000)
    for _ <- 1..40, do: {:ok, :ok} = Encodings.command(padding, 60_000)
    eventually(fn -> length(keys(name)) < 5 end)
  end

  test "a name need not be text" do
    name = <<255, 0, ?", 254>>
    bank(name)
    assert Bank.command({:deposit, "a", 5}) == {:ok, :ok}
    assert [_batch] = keys(name)
    assert String.valid?(Tiebeam.Metrics.prometheus(@cluster))
  end

  @tag :extended
  test "a replica that is far behind reloads", %{name: name} do
    replica = bank(name, snapshot_every: 100_000)
    :sys.suspend(replica)
    batch = :erlang.term_to_binary([{:deposit, "a", 1}])

    put =
      &({:ok, _} = KV.put(@cluster, "tiebeam/machine/#{name}/c/0/#{&1}", batch, timeout: 60_000))

    1..20_100 |> Task.async_stream(put, max_concurrency: 64, timeout: :infinity) |> Stream.run()
    :sys.resume(replica)

    assert Bank.query(:total, 60_000) == {:ok, 20_100}
    assert %{reloads: 1} = Replicas.status(@cluster, name)
  end

  defmodule Loads do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(:add, count), do: {:reply, count + 1, count + 1}

    @impl true
    def handle_query(:loads, _count), do: Process.get(:loads, 0)

    @impl true
    def restore(count) do
      Process.put(:loads, Process.get(:loads, 0) + 1)
      count
    end
  end

  test "a rewritten snapshot key reloads no replica", %{name: name} do
    start_supervised!({Loads, cluster: @cluster, name: name, argument: 0, snapshot_every: 3})
    key = "tiebeam/machine/#{name}/snapshot"

    for count <- 1..3, do: assert(Loads.command(:add) == {:ok, count})
    eventually(fn -> StateMachine.info(Loads).snapshot == 3 end)

    for count <- 4..5 do
      {:ok, value, revision} = KV.get(@cluster, key)
      {:ok, _revision} = KV.cas(@cluster, key, revision, value)
      assert Loads.command(:add) == {:ok, count}
    end

    # The next writer expects the key's new revision.
    assert Loads.command(:add) == {:ok, 6}
    eventually(fn -> StateMachine.info(Loads).snapshot == 6 end)
    assert Loads.query(:loads) == {:ok, 0}
  end

  test "a replica takes over the snapshot of a node that is gone", %{name: name} do
    replica = bank(name, snapshot_every: 2)
    batch = :erlang.term_to_binary([{:deposit, "a", 1}, {:deposit, "a", 2}])
    {:ok, _revision} = KV.put(@cluster, "tiebeam/machine/#{name}/c/0/0", batch)
    assert Bank.query(:total) == {:ok, 3}
    Replicas.advance(replica, 10_000)
    eventually(fn -> match?(%{snapshot: 2}, StateMachine.info(Bank)) end)
  end

  @tag capture_log: true
  test "a replica recovers from a server crash", %{name: name} do
    bank(name)
    {:ok, :ok} = Bank.command({:deposit, "a", 5})
    server = Process.whereis(Tiebeam.Table.process(@cluster))
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(Tiebeam.Table.process(@cluster)) not in [nil, server] end)
    # Nothing was persisted, so the single-node Raft group bootstraps again.
    eventually(fn -> Bank.command({:deposit, "b", 7}) == {:ok, :ok} end)
    assert {:ok, b} = Bank.query({:balance, "b"})
    assert b >= 7 and rem(b, 7) == 0
    assert Bank.query({:balance, "a"}) == {:ok, 0}
  end

  defmodule InitReporter do
    use Tiebeam.StateMachine

    @impl true
    def init(test) do
      send(test, :began)
      {:ok, 0}
    end

    @impl true
    def handle_command(:add, count), do: {:reply, :ok, count + 1}

    @impl true
    def handle_query(:count, count), do: count
  end

  test "init/1 runs once, and never with a snapshot", %{name: name} do
    start = fn ->
      start_supervised!(
        {InitReporter, cluster: @cluster, name: name, argument: self(), snapshot_every: 1}
      )
    end

    start.()
    assert_received :began

    # Without a snapshot, it restarts from the initial state after the cluster server crashes.
    server = Process.whereis(Tiebeam.Table.process(@cluster))
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(Tiebeam.Table.process(@cluster)) not in [nil, server] end)
    eventually(fn -> InitReporter.query(:count) == {:ok, 0} end)
    refute_received :began

    {:ok, :ok} = StateMachine.command(InitReporter, :add)
    eventually(fn -> match?(%{snapshot: 1}, StateMachine.info(InitReporter)) end)
    stop_supervised!(InitReporter)
    start.()
    assert %{commands: 1} = StateMachine.info(InitReporter)
    refute_received :began
  end

  defmodule Stateless do
    use Tiebeam.StateMachine

    @impl true
    def init(_argument), do: 0

    @impl true
    def handle_command(_command, count), do: {:reply, :ok, count + 1}
  end

  @tag :capture_log
  test "an invalid init/1 result raises", %{name: name} do
    Process.flag(:trap_exit, true)

    assert {:error, {%ArgumentError{message: text}, _trace}} =
             Stateless.start_link(cluster: @cluster, name: name)

    assert text =~ "Stateless.init/1 to return {:ok, state}, got: 0"
  end

  test "invalid options raise", %{name: name} do
    for {options, message} <- [
          {[name: name], ~r/:cluster must be/},
          {[cluster: @cluster], ~r/:name must be/},
          {[cluster: @cluster, name: "a/b"], ~r/without "\/"/},
          {[cluster: @cluster, name: name, snapshot_every: 0], ~r/:snapshot_every must be/},
          {[cluster: @cluster, name: name, allow_data_loss: 1], ~r/:allow_data_loss must be/},
          {[cluster: @cluster, name: name, nome: 1], ~r/unknown option :nome/}
        ] do
      assert_raise ArgumentError, message, fn -> Bank.start_link(options) end
    end

    Process.flag(:trap_exit, true)
    start_supervised!({Tiebeam, name: @cluster.Without, process: :tiebeam_without})
    assert {:error, {:no_group, text}} = Bank.start_link(cluster: @cluster.Without, name: name)
    assert text =~ ":voters"
  end
end
