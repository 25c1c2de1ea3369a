# The test process stands in for the manager of a ring that avoids the singleton "db".
defmodule Tiebeam.Placement.WakeupsTest do
  use Support.NodeCase

  alias Tiebeam.{Pool, Singleton, Table}
  alias Tiebeam.Placement.Policy

  @moduletag :extended

  @cluster __MODULE__.Cluster

  setup_all do: Support.SingleVoter.start(@cluster)

  setup do
    :ok = Table.Managers.put_new(@cluster, :ring, "users", {self(), %Policy{away_from: "db"}})
  end

  for {module, options} <- [
        {Singleton, []},
        {Singleton, [consistency: :eventual]},
        {Pool, [replicas: 1]}
      ] do
    test "only those concerned learn of #{inspect({module, options})}" do
      assert woken_by?(unquote(module), [name: "db"] ++ unquote(options))
      refute woken_by?(unquote(module), [name: "other"] ++ unquote(options))
      :ok = Table.Managers.delete(@cluster, :ring, "users", self())
      refute woken_by?(unquote(module), [name: "db"] ++ unquote(options))
    end
  end

  defp woken_by?(module, options) do
    child = Support.CounterChild.spec(:leaf)
    spec = module.child_spec([cluster: @cluster, settle: 0, child: child] ++ options)
    start_supervised!(spec)
    eventually(fn -> Tiebeam.Group.members(@cluster, workers(module, options[:name])) != [] end)
    stop_supervised!(spec.id)
    eventually(fn -> Tiebeam.Group.members(@cluster, workers(module, options[:name])) == [] end)
    {:ok, _revision} = Tiebeam.KV.put(@cluster, "barrier", nil)
    flush() > 0
  end

  defp workers(Pool, name), do: Tiebeam.Placement.Manager.workers(:pool, name)
  defp workers(Singleton, name), do: Singleton.children(name)

  defp flush, do: receive(do: (:changed -> 1 + flush()), after: (0 -> 0))
end
