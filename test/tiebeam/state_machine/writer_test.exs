# Which replica writes a snapshot, given who wrote the stored state.
defmodule Tiebeam.StateMachine.WriterTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Tiebeam.{KV, StateMachine}
  alias Tiebeam.StateMachine.Encoding

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  defmodule Counter do
    use StateMachine
    def init(_argument), do: {:ok, %{count: 0}}
    def handle_command(_padding, state), do: {:reply, :ok, %{state | count: state.count + 1}}
    def restore(state), do: state |> Map.delete(:dropped) |> Map.put(:added, true)
  end

  setup_all do: Support.SingleVoter.start(@cluster)
  setup do: %{name: "counter-#{System.unique_integer([:positive])}"}

  defp put(key, value), do: {:ok, _revision} = KV.put(@cluster, "tiebeam/" <> key, value)

  defp store(name, {:snapshot, id, state}) do
    bytes = Encoding.encode(state)
    put("snapshot/#{name}/#{id}/0000", bytes)
    put("machine/#{name}/snapshot", {1, 1, 1, id, 1, byte_size(bytes), :erlang.md5(bytes)})
  end

  defp store(name, {:batch, kind, initial}) do
    label = if kind, do: "-#{kind}-#{digest(initial)}"
    put("machine/#{name}/c/0/0#{label}", :erlang.term_to_binary([nil]))
  end

  defp digest(state), do: Base.encode16(:erlang.md5(Encoding.encode(state)), case: :lower)

  defp start(name, every),
    do: start_supervised!({Counter, cluster: @cluster, name: name, snapshot_every: every})

  defp snapshot, do: StateMachine.info(Counter).snapshot || 0

  # Fires the timer after which a replica writes a missing snapshot, and awaits any write.
  defp take_over do
    send(Counter, {:take_over, :sys.get_state(Counter).timer})
    await_writer()
  end

  defp await_writer do
    eventually(fn -> :sys.get_state(Counter).writer == nil end)
    {:error, {:failed, _text}} = Counter.query(:none, consistency: :linear, timeout: 60_000)
  end

  for {stored, writes?} <- [
        {{:snapshot, "0", %{count: 1}}, true},
        {{:snapshot, "0-rust", %{count: 1}}, true},
        {{:snapshot, "0-rust", %{count: 1, dropped: 1}}, false},
        {{:batch, nil, nil}, true},
        {{:batch, :beam, %{}}, true},
        {{:batch, :rust, %{count: 0}}, true},
        {{:batch, :rust, %{}}, false}
      ] do
    test "writes after #{inspect(stored)}: #{writes?}", %{name: name} do
      store(name, unquote(Macro.escape(stored)))
      log = capture_log(fn -> start(name, 2) end)
      for _ <- 1..2, do: {:ok, :ok} = Counter.command(nil, timeout: 60_000)
      take_over()
      assert {snapshot() > 1, log =~ "cannot reproduce"} == unquote({writes?, not writes?})
    end
  end

  test "the first batch and the snapshot are labelled", %{name: name} do
    start(name, 2)
    {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    {:ok, [{key, _batch, _revision}]} = KV.list(@cluster, "tiebeam/machine/#{name}/")
    assert String.ends_with?(key, "-beam-" <> digest(%{count: 0}))
    {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    await_writer()
    {:ok, [{key, _chunk, _revision}]} = KV.list(@cluster, "tiebeam/snapshot/#{name}/")
    assert String.ends_with?(key, "-beam/0000")
  end

  test "a release that drops a field writes after the others' turns", %{name: name} do
    store(name, {:snapshot, "0-beam", %{count: 1, dropped: 1}})
    assert capture_log(fn -> start(name, 2) end) =~ "cannot reproduce"
    :sys.replace_state(Counter, &%{&1 | takeover: 600_000})
    for _ <- 1..2, do: {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    await_writer()
    assert snapshot() == 1
    take_over()
    assert snapshot() == 3
  end

  @tag :extended
  test "a release that drops a field writes before the store fills", %{name: name} do
    keys = for i <- 1..500, do: "filler/#{i}"
    used = fn -> Tiebeam.Table.Status.get(@cluster).store.bytes end

    on_exit(fn ->
      for key <- keys, do: KV.delete(@cluster, key, timeout: 60_000)
      eventually(fn -> used.() < 100 * 102_400 end)
    end)

    value = :binary.copy("x", 102_400)
    for key <- keys, do: {:ok, _revision} = KV.put(@cluster, key, value, timeout: 60_000)
    eventually(fn -> used.() > 500 * 102_400 end)
    store(name, {:snapshot, "0", %{count: 1, dropped: 1}})
    start(name, 2)
    for _ <- 1..2, do: {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    await_writer()
    assert snapshot() == 3
  end

  @tag :extended
  test "a release that drops a field writes before the log fills", %{name: name} do
    store(name, {:snapshot, "0", %{count: 1, dropped: 1}})
    start(name, 1_000)
    :sys.replace_state(Counter, &%{&1 | takeover: 600_000})
    for _ <- 1..85, do: {:ok, :ok} = Counter.command(:binary.copy("x", 102_400), timeout: 60_000)
    eventually(fn -> snapshot() > 80 end)
  end
end
