defmodule Tiebeam.StateMachineTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.Bank
  alias Tiebeam.{KV, StateMachine}
  alias Tiebeam.StateMachine.Encoding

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
    assert resize.(95) == {:ok, :ok}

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
    {:ok, :ok} = Bank.command({:fill, 600_000})
    {:ok, :ok} = Bank.command({:deposit, "a", 1})
    parts = fn -> @cluster |> KV.list("tiebeam/snapshot/#{name}/") |> elem(1) |> length() end
    eventually(fn -> match?(%{snapshot: 3}, StateMachine.info(Bank)) and parts.() == 6 end)
    stop_supervised!(Bank)
    bank(name, snapshot_every: 1)
    assert {:ok, %{"filled" => filled}} = Bank.query(:all)
    assert byte_size(filled) == 600_000
  end

  @tag capture_log: true
  test "a poison command crashes every replay", %{name: name} do
    Process.flag(:trap_exit, true)
    options = [cluster: @cluster, name: name]
    {:ok, pid} = Bank.start_link(options)
    {:ok, :ok} = Bank.command({:deposit, "a", 1})
    assert {{%RuntimeError{message: "on purpose"}, _}, _} = catch_exit(Bank.command(:poison))
    assert_receive {:EXIT, ^pid, _}
    assert {:error, {%RuntimeError{}, _}} = Bank.start_link(options)
  end

  test "a diverged replica restarts from the snapshot", %{name: name} do
    Process.flag(:trap_exit, true)
    {:ok, first} = Bank.start_link(cluster: @cluster, name: name, snapshot_every: 2)

    {:ok, second} =
      Bank.start_link(cluster: @cluster, name: name, snapshot_every: 2, process: :second_bank)

    log =
      capture_log(fn ->
        assert StateMachine.command(first, :odd) == {:ok, :ok}
        assert StateMachine.command(first, {:deposit, "a", 1}) == {:ok, :ok}
        assert_receive {:EXIT, ^second, {:diverged, 2}}, 30_000
      end)

    assert log =~ "diverged from the snapshot after 2 commands"
    assert log =~ "the order of a map's keys differs between nodes"

    {:ok, second} =
      Bank.start_link(cluster: @cluster, name: name, snapshot_every: 2, process: :second_bank)

    # The first replica may see its own snapshot later than the second does.
    eventually(fn -> StateMachine.info(second) == StateMachine.info(first) end)
    for pid <- [first, second], do: GenServer.stop(pid)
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

  test "another replica takes over a stalled snapshot", %{name: name} do
    {:ok, first} = Bank.start_link(cluster: @cluster, name: name, snapshot_every: 5)

    {:ok, second} =
      Bank.start_link(cluster: @cluster, name: name, snapshot_every: 5, process: :second_bank)

    # The first replica appears stuck writing a snapshot. The second takes over shortly.
    :sys.replace_state(first, &%{&1 | writer: self()})
    :sys.replace_state(second, &%{&1 | takeover: 50})
    for _ <- 1..5, do: {:ok, :ok} = StateMachine.command(first, {:deposit, "a", 1})
    eventually(fn -> match?(%{snapshot: 5}, StateMachine.info(second)) end)
    for pid <- [first, second], do: GenServer.stop(pid)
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

  test "state encoding matches Rust nodes" do
    lines =
      "native/tiebeam_node/tests/vectors/states.txt"
      |> File.read!()
      |> String.split("\n", trim: true)

    for line <- lines, not String.starts_with?(line, "# ") do
      [text, hex] = String.split(line, " = ")
      {:ok, tokens, _} = :erl_scan.string(String.to_charlist(text <> "."))
      {:ok, expressions} = :erl_parse.parse_exprs(tokens)
      {:value, term, _} = :erl_eval.exprs(expressions, [])
      assert Base.encode16(Encoding.encode(term), case: :lower) == hex, text
    end

    # These terms must round-trip through `binary_to_term/1`.
    for term <- [self(), make_ref(), {:a, [self()]}],
        do: assert(:erlang.binary_to_term(Encoding.encode(term)) == term)

    assert_raise ArgumentError, ~r/is not plain data/, fn -> Encoding.encode([fn -> 1 end]) end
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
