# The data directories and backups of every release open, whole. See `test/fixture/released`.
defmodule ReleasedDataTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Ledger, RingCounter, RustMember, Scratch}
  alias Tiebeam.{DynamicSupervisor, KV, Ring}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @voter :"keep@127.0.0.1"
  @wait [timeout: 60_000]
  @releases ~w(44e6c1f 82f0277 77c38e8 a29e387 a5d079c 7ef2e78 a4d6042 6f8c8b7 4f43c36) ++
              ~w(b9a3cb9 191a89a 0d8b5fa e005deb 7969ad6 de1cd4e2)

  # The releases that have `moving/` and `yielded/`.
  @recent Enum.drop_while(@releases, &(&1 != "7969ad6"))
  @large :binary.copy("state", 60_000)

  @users for number <- 1..60, number != 7, into: %{}, do: {"user:#{number}", "value #{number}"}
  @rust_keys Map.put(@users, "ключ", "значение 日本")

  @beam_keys %{
    "user:1" => %{name: "Ärzte", when: ~D[2026-12-18], big: 2 ** 70},
    "plain" => "text"
  }

  test "the last release is among the fixtures" do
    assert Support.ReleasedBuild.commit() in @releases
  end

  for commit <- @releases do
    @tag commit: commit
    test "a Rust node opens the data directory of #{commit}", %{commit: commit} do
      directory = Path.join(unpack(commit), "rust")
      arguments = ["--voters", "#{@voter}", "--profile", "fast", "--data-dir", directory]
      rust = RustMember.start(@voter, args: arguments)

      eventually(fn -> match?({:ok, _}, RustMember.call(rust, {:kv, :put, "new", 1})) end)
      assert keys(RustMember.call(rust, {:kv, :list, ""})) == Map.put(@rust_keys, "new", 1)
    end
  end

  test "a BEAM node opens the data directory of each release, also after writing to it" do
    beam = BeamMember.start_node(@voter)

    for commit <- @releases, directory = Path.join(unpack(commit), "beam"), deposits <- 0..1 do
      with_cluster(beam, directory, fn ->
        assert {commit, list(beam)} == {commit, Map.put(@beam_keys, "blob", blob(commit))}

        with_child(beam, {Ledger, cluster: @cluster, name: "bank"}, fn ->
          balances = Beam.on(beam, Ledger, :query, [:all, @wait])
          assert {commit, balances} == {commit, {:ok, %{"alice" => 8_515 + deposits}}}
          assert Beam.on(beam, Ledger, :command, [{:deposit, "alice", 1}, @wait]) == {:ok, :ok}
        end)

        if commit != "44e6c1f" and deposits == 0, do: assert_children(beam)
      end)
    end
  end

  test "the backup of each release is imported" do
    beam = BeamMember.start_node(@voter)

    for commit <- @releases -- ~w(44e6c1f 82f0277) do
      backup = File.read!(Path.join(unpack(commit), "backup"))

      with_cluster(beam, Scratch.dir(), fn ->
        assert Beam.on(beam, KV, :import, [@cluster, backup, @wait]) == {:ok, 60}
        assert {commit, list(beam)} == {commit, @rust_keys}
      end)
    end
  end

  for commit <- @recent do
    @tag commit: commit
    test "children and partitions start with the states of #{commit}", %{commit: commit} do
      beam = BeamMember.start_node(@voter)
      named = &[cluster: @cluster, name: &1, settle: 0]

      with_cluster(beam, Path.join(unpack(commit), "moving"), fn ->
        with_child(beam, {DynamicSupervisor, named.("counters")}, fn ->
          get =
            &Beam.on(beam, DynamicSupervisor, :call, [{@cluster, "counters"}, &1, :get, @wait])

          assert get.("small") == {:ok, 7}
          assert get.("large") == {:ok, @large}
        end)

        ring = {Ring, [partitions: 4, handler: RingCounter.Handoff] ++ named.("counts")}

        with_child(beam, ring, fn ->
          call = &Beam.on(beam, Ring, :call, [{@cluster, "counts"}, &1, &2, 60_000])
          for key <- 1..20, do: assert(call.(key, 0) == {:ok, key})

          {read, _binding} =
            Code.eval_string(~S|fn _from, all -> {:reply, all["large"], all} end|)

          assert call.("large", read) == {:ok, @large}
        end)
      end)
    end

    @tag commit: commit
    test "a restore that #{commit} has interrupted can be repeated", %{commit: commit} do
      beam = BeamMember.start_node(@voter)
      directory = unpack(commit)

      with_cluster(beam, Path.join(directory, "moving"), fn ->
        with_child(beam, {Ledger, cluster: @cluster, name: "bank"}, fn ->
          balances = fn -> Beam.on(beam, Ledger, :query, [:all, @wait]) end
          assert balances.() == {:error, :restoring}
          backup = File.read!(Path.join(directory, "moving.backup"))
          assert {:ok, _restored} = Beam.on(beam, KV, :restore, [@cluster, backup, @wait])
          assert balances.() == {:ok, %{"alice" => 25}}
        end)
      end)
    end

    @tag commit: commit
    test "a Raft group that has yielded under #{commit} stays out", %{commit: commit} do
      beam = BeamMember.start_node(@voter)

      with_cluster(beam, Path.join(unpack(commit), "yielded"), fn ->
        eventually(fn ->
          inspect(Beam.on(beam, Tiebeam, :health, [@cluster])) =~ "yielded"
        end)

        assert {:error, _reason} = Beam.on(beam, KV, :put, [@cluster, "new", 1, [timeout: 500]])
        assert {:ok, backup} = Beam.on(beam, KV, :export, [@cluster, [consistency: :local]])
        assert IO.iodata_to_binary(backup) =~ "kept for export"
      end)
    end
  end

  defp blob("44e6c1f"), do: :binary.copy("x", 100_000) <> "30"
  defp blob("82f0277"), do: :binary.copy("abc", 33_334)
  defp blob(_commit), do: :binary.copy("ab", 50_001)

  defp assert_children(beam) do
    supervisor = {@cluster, "kids"}

    with_child(beam, {DynamicSupervisor, cluster: @cluster, name: "kids", settle: 0}, fn ->
      count = fn -> Beam.on(beam, DynamicSupervisor, :count_children, [supervisor]) end
      eventually(fn -> match?(%{specs: 5, active: 5}, count.()) end)

      for id <- 1..4 do
        pid = eventually(fn -> Beam.on(beam, DynamicSupervisor, :whereis, [supervisor, id]) end)
        assert Beam.on(beam, :sys, :get_state, [pid]) == id
      end
    end)
  end

  defp unpack(commit) do
    directory = Scratch.dir()
    archive = ~c"test/fixture/released/#{commit}.tar.gz"
    :ok = :erl_tar.extract(archive, [:compressed, cwd: to_charlist(directory)])
    directory
  end

  defp with_cluster(beam, directory, function) do
    options = [name: @cluster, voters: [@voter], profile: :fast, data_dir: directory]
    with_child(beam, {Tiebeam, options}, function)
  end

  defp with_child(beam, child, function) do
    {:ok, _pid} = Beam.start_child(beam, Supervisor.child_spec(child, id: elem(child, 0)))
    function.()
    Beam.stop_child(beam, elem(child, 0))
  end

  defp list(beam), do: keys(Beam.on(beam, KV, :list, [@cluster, "", @wait]))

  defp keys({:ok, entries}) do
    for {key, value, _revision} <- entries,
        not String.starts_with?(key, "tiebeam/"),
        into: %{},
        do: {key, value}
  end
end
