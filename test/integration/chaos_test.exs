# Deploys and faults on real nodes, under calls. After each step:
#
# - every child whose start was acknowledged still runs;
# - no two copies of a `:strong` child have run at the same time: a copy on an isolated node has a
#   lower fencing token than its successor, and replies to no call after a thaw;
# - a graceful step has lost no state, and has failed or repeated no call;
# - children that call each other have kept their states through a pause of all nodes;
# - there is one Raft group, and it has its keys.
#
# `Support.Chaos.Lives` checks the histories of eventual children that finish and start again.
#
# With odd seeds, the BEAM servers are crowded, and have the default timing: see `Support.Crowd`.
#
# A seed determines the steps and their pauses, but not the scheduling. To run one seed:
#
#     TIEBEAM_SEED=7 mix test test/integration/chaos_test.exs --only seeded
#
# `TIEBEAM_CHAOS_EBIN` names the `ebin` of another build of the package, for the servers.
defmodule Integration.ChaosTest do
  use Support.NodeCase

  alias Support.Chaos
  alias Support.Chaos.{Lives, Steps}

  @moduletag :extended

  @seeds if seed = System.get_env("TIEBEAM_SEED"), do: [String.to_integer(seed)], else: 1..4

  test "invariants hold through a deploy, slow starts and a crash" do
    run(0, fn -> [:deploy, :slow_starts, :kill] end, expect: 3)
  end

  for seed <- @seeds do
    @tag :full
    @tag :seeded
    test "invariants hold through all steps (seed #{seed})" do
      # Two voters tolerate no fault.
      {expect, faults} = if rem(unquote(seed), 4) == 0, do: {2, []}, else: {3, Steps.faults()}
      steps = [:pause_all | Steps.graceful()] ++ faults
      crowd = if rem(unquote(seed), 2) == 1, do: Support.Crowd.switches(), else: []
      run(unquote(seed), fn -> Enum.shuffle(steps) end, expect: expect, crowd: crowd)
    end
  end

  for seed <- Enum.take(@seeds, 2), :rust in Support.Target.kinds() do
    @tag :full
    @tag :seeded
    @tag host: :rust
    test "invariants hold on Rust servers (seed #{seed})" do
      run(unquote(seed), fn -> Enum.shuffle(Steps.rust()) end, expect: 3, host: :rust)
    end
  end

  for step <- Lives.steps() do
    @tag :lives
    test "no eventual child is replaced by an emptier or earlier one in a #{step}" do
      run_lives(ExUnit.configuration()[:seed], fn -> [unquote(step)] end)
    end
  end

  for seed <- @seeds do
    @tag :full
    @tag :seeded
    test "eventual children keep their lives through all steps (seed #{seed})" do
      run_lives(unquote(seed), fn -> Enum.shuffle(Lives.steps() ++ Lives.steps()) end)
    end
  end

  @tag :upgrade
  test "a rolling upgrade from the last release preserves child state" do
    ebin = Support.ReleasedBuild.ebin()
    assert File.dir?(ebin)
    run(0, fn -> [:deploy, :deploy, :deploy, :kill] end, expect: 3, ebin: ebin)
  end

  defp run_lives(seed, plan) do
    :rand.seed(:exsss, seed)

    Enum.reduce(
      plan.(),
      Lives.start(System.get_env("TIEBEAM_CHAOS_EBIN")),
      &apply(Lives, &1, [&2])
    )
  end

  defp run(seed, plan, options) do
    :rand.seed(:exsss, seed)
    ebin = System.get_env("TIEBEAM_CHAOS_EBIN")

    Enum.reduce(plan.(), Chaos.start(options ++ [ebin: ebin, later_ebin: ebin]), fn step, chaos ->
      Support.FailureLog.add(
        {Support.FailureLog.scope(), "chaos"},
        "TIEBEAM_SEED=#{seed}: #{step}\n"
      )

      Chaos.run(chaos, &apply(Steps, step, [&1]))
    end)
  end
end
