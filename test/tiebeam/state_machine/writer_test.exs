# Which replica writes a snapshot, given who wrote the stored state.
defmodule Tiebeam.StateMachine.WriterTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.Replicas
  alias Tiebeam.{KV, StateMachine}
  alias Tiebeam.StateMachine.Encoding

  @moduletag :extended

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

  defp start(name, every, options \\ []),
    do:
      start_supervised!(
        {Counter, [cluster: @cluster, name: name, snapshot_every: every] ++ options}
      )

  defp snapshot, do: StateMachine.info(Counter).snapshot || 0

  # Whether the replica has begun to write a snapshot. Its first chunk precedes this write.
  defp writes?(name) do
    :sys.get_state(Counter)
    put("barrier", nil)
    {:ok, chunks} = KV.list(@cluster, "tiebeam/snapshot/#{name}/")

    Enum.any?(chunks, fn {key, _chunk, _revision} ->
      not String.contains?(key, "/#{name}/0/") and not String.contains?(key, "/#{name}/0-")
    end)
  end

  for {stored, writes?} <- [
        {{:snapshot, "0", %{count: 1}}, true},
        {{:snapshot, "0-beam", %{count: 1, dropped: 1}}, false},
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
      Replicas.advance(Counter, 60_000)
      assert {writes?(name), log =~ "cannot reproduce"} == unquote({writes?, not writes?})
    end
  end

  test "the first batch and the snapshot are labelled", %{name: name} do
    start(name, 2)
    {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    {:ok, [{key, _batch, _revision}]} = KV.list(@cluster, "tiebeam/machine/#{name}/")
    assert String.ends_with?(key, "-beam-" <> digest(%{count: 0}))
    {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    eventually(fn -> snapshot() == 2 end)
    {:ok, [{key, _chunk, _revision}]} = KV.list(@cluster, "tiebeam/snapshot/#{name}/")
    assert String.ends_with?(key, "-beam/0000")
  end

  for kind <- ["beam", "rust"] do
    test "a release that declares a loss of #{kind} data writes after the others' turns", %{
      name: name
    } do
      store(name, {:snapshot, "0-#{unquote(kind)}", %{count: 1, dropped: 1}})
      assert capture_log(fn -> start(name, 2, allow_data_loss: true) end) =~ "cannot reproduce"
      for _ <- 1..2, do: {:ok, :ok} = Counter.command(nil, timeout: 60_000)
      refute writes?(name)
      Replicas.advance(Counter, 30_000)
      eventually(fn -> snapshot() == 3 end)
    end
  end

  test "a release that declares a loss writes before the store fills", %{name: name} do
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
    start(name, 2, allow_data_loss: true)
    for _ <- 1..2, do: {:ok, :ok} = Counter.command(nil, timeout: 60_000)
    assert writes?(name)
  end

  test "a release that declares a loss writes before the log fills", %{name: name} do
    store(name, {:snapshot, "0", %{count: 1, dropped: 1}})
    start(name, 1_000, allow_data_loss: true)
    for _ <- 1..85, do: {:ok, :ok} = Counter.command(:binary.copy("x", 102_400), timeout: 60_000)
    assert writes?(name)
  end

  test "a release that drops a field silently rejects commands, and loses none", %{name: name} do
    store(name, {:snapshot, "0", %{count: 1, dropped: 1}})
    start(name, 1_000)
    command = fn -> Counter.command(:binary.copy("x", 102_400), timeout: 60_000) end
    replies = for _ <- 1..170, do: command.()
    assert [{:ok, :ok}, {:error, {:busy, _limit}}] = Enum.dedup(replies)
    refute writes?(name)
    assert Replicas.status(@cluster, name).error =~ "allow_data_loss"

    stop_supervised!(Counter)
    start(name, 1_000, allow_data_loss: true)
    Replicas.advance(Counter, 30_000)
    eventually(fn -> snapshot() > 1 end)
    assert StateMachine.info(Counter).commands == 1 + Enum.count(replies, &(&1 == {:ok, :ok}))
    assert command.() == {:ok, :ok}
  end
end
