defmodule Tiebeam.Registry.StrongMetaTest do
  use Support.NodeCase

  alias Tiebeam.Registry

  @cluster __MODULE__.Cluster

  test "concurrent updates of a strong name run in the order of their arrival" do
    Support.SingleVoter.start(@cluster)
    :ok = Registry.register(@cluster, "name", self(), [], scope: :strong)
    update = &Task.async(Registry, :update_meta, [@cluster, "name", &1, [scope: :strong]])
    test = self()

    first =
      update.(fn list ->
        send(test, :locked)
        receive(do: (:go -> list))
      end)

    assert_receive :locked

    waiting =
      for number <- 1..10 do
        task = update.(&(&1 ++ [number]))
        eventually(fn -> Tiebeam.OTP.awaited(task.pid) != [] end)
        task
      end

    send(first.pid, :go)
    assert Enum.uniq(Task.await_many([first | waiting], 60_000)) == [:ok]
    assert Registry.lookup(@cluster, "name", scope: :strong) == {test, Enum.to_list(1..10)}
  end

  test "an update may update the same name" do
    Support.SingleVoter.start(@cluster)
    :ok = Registry.register(@cluster, "name", self(), :old, scope: :strong)
    update = &Registry.update_meta(@cluster, "name", &1, scope: :strong)
    assert update.(fn :old -> update.(fn :old -> :inner end) end) == :ok
    assert Registry.lookup(@cluster, "name", scope: :strong) == {self(), :ok}
  end
end
