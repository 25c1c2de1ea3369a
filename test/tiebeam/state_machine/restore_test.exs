# What a replica has sent before a restore does not change the restored history.
defmodule Tiebeam.StateMachine.RestoreTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.Bank
  alias Tiebeam.{KV, StateMachine}

  @cluster __MODULE__.Cluster
  @snapshot "tiebeam/machine/bank/snapshot"

  setup do
    Support.SingleVoter.start(@cluster)
    start_supervised!({Bank, cluster: @cluster, name: "bank", snapshot_every: 10})
    deposit(5)
    {:ok, backup} = KV.export(@cluster)
    %{backup: backup}
  end

  defp deposit(count),
    do: for(_ <- 1..count, do: {:ok, :ok} = Bank.command({:deposit, "a", 1}, 30_000))

  defp chunks do
    {:ok, rows} = KV.list(@cluster, "tiebeam/snapshot/bank/")
    for {key, _value, _revision} <- rows, do: key
  end

  defp await_snapshot(count),
    do: eventually(fn -> StateMachine.info(Bank).snapshot == count and length(chunks()) == 1 end)

  test "a restore fences the writer of the first snapshot", %{backup: backup} do
    deposit(4)
    {:ok, _revision} = KV.put(@cluster, "tiebeam/snapshot/bank/stalled/0000", "chunk")
    assert {:ok, _restored} = KV.restore(@cluster, backup)
    assert {:error, {:differs, _revision}} = KV.cas(@cluster, @snapshot, 0, :late)
    assert chunks() == []
    assert Bank.query(:total) == {:ok, 5}

    # The next snapshot replaces the fence.
    deposit(5)
    await_snapshot(10)
    stop_supervised!(Bank)
    start_supervised!({Bank, cluster: @cluster, name: "bank", snapshot_every: 10})
    assert Bank.query(:total) == {:ok, 10}
  end

  test "a restore leaves no replaced snapshot behind", %{backup: early} do
    deposit(5)
    await_snapshot(10)
    {{:ok, late}, saved} = {KV.export(@cluster), chunks()}
    deposit(10)
    await_snapshot(20)

    for {backup, chunks, total} <- [{late, saved, 10}, {early, [], 5}] do
      assert {:ok, _restored} = KV.restore(@cluster, backup)
      assert {chunks(), Bank.query(:total)} == {chunks, {:ok, total}}
    end
  end

  test "a late batch does not land between the restored ones", %{backup: backup} do
    deposit(1)
    {:ok, _revision} = KV.watch(@cluster, "tiebeam/machine/bank/c/")
    restore = Task.async(KV, :restore, [@cluster, backup])
    assert_receive {:tiebeam, @cluster, {:kv, :delete, _key, _revision}}, 30_000
    batch = :erlang.term_to_binary([{:deposit, "late", 1}])
    {:ok, late} = KV.put(@cluster, "tiebeam/machine/bank/c/0/0", batch)
    assert {:ok, _restored} = Task.await(restore, 60_000)

    {:ok, rows} = KV.list(@cluster, "tiebeam/machine/bank/c/")
    revisions = for {_key, _batch, revision} <- rows, do: revision
    assert late not in revisions or late == Enum.max(revisions)
  end
end
