# KV backup and restore between BEAM and Rust nodes.
defmodule Tiebeam.KV.BackupTest do
  use ExUnit.Case

  import Tiebeam.Test, only: [start_node: 1, start_rust_node: 1, start_child: 2, call: 4]

  alias Support.{Bank, RustPeer}
  alias Tiebeam.KV

  @cluster Test.Cluster
  @bank {Bank, cluster: @cluster, name: "bank", snapshot_every: 10}

  defp start_beam, do: start_node(children: [{Tiebeam, name: @cluster, expect: 1}])

  defp kv(node, arguments), do: shell(node, ~s(kv "$@"), arguments)

  defp shell(node, script, arguments) do
    env = [{"TIEBEAM_COOKIE", "#{node.cookie}"}, {"ERL_EPMD_PORT", "#{Tiebeam.Test.Epmd.port()}"}]
    script = ~s[kv() { "$0" kv #{node.node} "$@"; }; #{script}]

    System.cmd("sh", ["-c", script, RustPeer.program() | arguments],
      env: env,
      stderr_to_stdout: true
    )
  end

  defp bank(node, function, request), do: call(node, Bank, function, [request])

  @tag :full
  test "a running supervisor starts imported children" do
    alias Tiebeam.DynamicSupervisor
    [old, new] = nodes = [start_beam(), start_beam()]
    on = &call(&1, DynamicSupervisor, &2, [{@cluster, "s"} | &3])
    for node <- nodes, do: start_child(node, {DynamicSupervisor, cluster: @cluster, name: "s"})
    {:ok, _pid} = on.(old, :start_child, [%{id: 1, start: {Agent, :start_link, [Map, :new, []]}}])
    # The reply shows that the partition has loaded.
    assert on.(new, :terminate_child, [1]) == {:error, :not_found}

    {:ok, backup} = call(old, KV, :export, [@cluster])
    assert call(new, KV, :import, [@cluster, backup]) == {:ok, 1}
    Support.Eventually.eventually(fn -> on.(new, :whereis, [1]) end)
    assert call(new, KV, :list, [@cluster, "tiebeam/imported"]) == {:ok, []}
  end

  test "a replica answers from no part of a history" do
    node = start_beam()
    start_child(node, @bank)
    for _ <- 1..25, do: {:ok, :ok} = bank(node, :command, {:deposit, "a", 1})
    {:ok, backup} = call(node, KV, :export, [@cluster])
    {:ok, :ok} = bank(node, :command, {:deposit, "a", 100})
    balance = fn -> call(node, Bank, :query, [{:balance, "a"}, [consistency: :linear]]) end

    restore = Task.async(fn -> call(node, KV, :restore, [@cluster, backup]) end)

    replies =
      Stream.repeatedly(balance) |> Enum.take_while(fn _ -> Process.alive?(restore.pid) end)

    assert {:ok, _restored} = Task.await(restore, :infinity)
    assert Enum.dedup(replies) -- [{:ok, 125}, {:error, :restoring}, {:ok, 25}] == []
    assert balance.() == {:ok, 25}

    # As an interrupted restore leaves it.
    {:ok, _revision} = call(node, KV, :put, [@cluster, "tiebeam/machine/bank/reset", :restoring])
    assert balance.() == {:error, :restoring}
    assert call(node, Bank, :query, [:total, [consistency: :local]]) == {:error, :restoring}
    assert bank(node, :command, {:deposit, "a", 1}) == {:error, :restoring}
    assert {:ok, _restored} = call(node, KV, :restore, [@cluster, backup])
    assert balance.() == {:ok, 25}
  end

  @tag :tmp_dir
  test "an exported file is private", %{tmp_dir: directory} do
    node = start_beam()
    file = Path.join(directory, "backup")
    File.write!(file, "public")
    {:ok, _revision} = call(node, KV, :put, [@cluster, "key", :secret])
    assert call(node, KV, :export_file, [@cluster, file]) == :ok
    assert Bitwise.band(File.stat!(file).mode, 0o777) == 0o600
    assert call(node, KV, :export, [@cluster]) == File.read(file)
    assert call(node, KV, :export_file, [@cluster, Path.join(file, "a")]) == {:error, :enotdir}
    assert File.ls!(directory) == ["backup"]
  end

  @tag :tmp_dir
  test "a restore replaces keys and running state machines", %{tmp_dir: directory} do
    file = Path.join(directory, "backup")
    node = start_beam()
    start_child(node, @bank)
    deposit = &for(_ <- 1..&1, do: {:ok, :ok} = bank(node, :command, {:deposit, "a", 1}))
    snapshot? = fn -> call(node, KV, :get, [@cluster, "tiebeam/machine/bank/snapshot"]) end

    # The second backup has a snapshot.
    for {deposits, total} <- [{3, 3}, {12, 15}] do
      {:ok, _revision} = call(node, KV, :put, [@cluster, "job", :saved])
      deposit.(deposits)
      Support.Eventually.eventually(fn -> total < 10 or match?({:ok, _, _}, snapshot?.()) end)
      assert {_output, 0} = kv(node, ["export", file])
      deposit.(2)
      for key <- ["job", "own"], do: {:ok, _} = call(node, KV, :put, [@cluster, key, :later])

      assert {output, 0} = kv(node, ["import", file, "--overwrite"])
      assert output =~ "\nreplaced job\n"
      assert {:ok, :saved, _revision} = call(node, KV, :get, [@cluster, "job"])
      assert {:ok, :later, _revision} = call(node, KV, :get, [@cluster, "own"])
      assert bank(node, :command, {:deposit, "b", 1}) == {:ok, :ok}
      assert bank(node, :query, {:balance, "a"}) == {:ok, total}
    end
  end

  @tag :tmp_dir
  test "a backup round-trips through BEAM and Rust clusters", %{tmp_dir: directory} do
    [first, second] = Enum.map(~w(first second), &Path.join(directory, &1))
    old = start_beam()
    {:ok, _revision} = call(old, KV, :put, [@cluster, <<0, 255>>, %{any: {"term", 1.5}}])
    start_child(old, @bank)
    for _ <- 1..25, do: {:ok, :ok} = bank(old, :command, {:deposit, "a", 1})
    assert {_output, 0} = kv(old, ["export", first])

    rust = start_rust_node(program: RustPeer.program(), args: ["--expect", "1"])
    assert {_count, 0} = kv(rust, ["import", first])
    assert {"0\n", 0} = kv(rust, ["import", first])
    assert {_revision, 0} = kv(rust, ["put", "tiebeam/machine/bank/c/own/1", "later"])
    assert {output, 0} = kv(rust, ["import", first, "--overwrite"])
    assert output =~ "\nreplaced tiebeam/machine/bank/\n"
    assert {_output, 0} = kv(rust, ["export", second])

    new = start_beam()
    assert {:ok, _count} = call(new, KV, :import, [@cluster, File.read!(second)])
    assert {:ok, %{any: {"term", 1.5}}, _revision} = call(new, KV, :get, [@cluster, <<0, 255>>])
    start_child(new, @bank)
    assert bank(new, :command, {:deposit, "a", 1}) == {:ok, :ok}
    assert bank(new, :query, {:balance, "a"}) == {:ok, 26}

    assert {refusal, 1} = kv(new, ["import", first])
    assert refusal =~ "conflicts with the backup"
    File.write!(second, binary_part(File.read!(first), 0, 40))
    assert {refusal, 2} = kv(rust, ["import", second])
    assert refusal =~ "invalid backup"
  end

  describe "the file argument" do
    setup do
      node = start_rust_node(program: RustPeer.program(), args: ["--expect", "1"])
      Support.Eventually.eventually(fn -> match?({_, 0}, kv(node, ~w(put key value))) end)
      %{node: node, directory: Support.Scratch.dir()}
    end

    test "a dash means standard input or output", %{node: node, directory: directory} do
      assert shell(node, ~s(cd "$1" && kv export - | kv import -), [directory]) == {"0\n", 0}
      assert File.ls!(directory) == []
      assert {_error, 2} = kv(node, ~w(export - --json))
    end

    test "a symlink is preserved and its target is private", %{node: node, directory: directory} do
      [link, target] = Enum.map(~w(link target), &Path.join(directory, &1))
      File.ln_s!("target", link)

      for _target <- [:missing, :world_readable] do
        assert kv(node, ["export", link]) == {"", 0}
        assert File.read_link(link) == {:ok, "target"}
        assert Bitwise.band(File.stat!(target).mode, 0o777) == 0o600
        File.chmod!(target, 0o644)
      end
    end

    test "an unusable path exits with 2", %{node: node, directory: directory} do
      for action <- ~w(export import),
          path <- [directory, Path.join(directory, "missing/file")],
          do: assert({_error, 2} = kv(node, [action, path]))
    end
  end
end
