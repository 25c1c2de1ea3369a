# global: four BEAM and Rust nodes that connect simultaneously.
defmodule Conformance.GlobalJoinTest do
  use Support.NodeCase, async: true

  @moduletag :full
  alias Support.{ConcurrentJoin, Target}

  # `TIEBEAM_JOIN_ROUNDS` overrides the number of rounds.
  @rounds "TIEBEAM_JOIN_ROUNDS" |> System.get_env("20") |> String.to_integer()

  @tag timeout: 60_000 + @rounds * 60_000
  test "check 59: simultaneous joins converge in each of #{@rounds} rounds" do
    ConcurrentJoin.rounds(@rounds, fn random ->
      Enum.map_reduce(1..4, random, fn _, random ->
        ConcurrentJoin.one_of(Target.kinds(), random)
      end)
    end)
  end
end
