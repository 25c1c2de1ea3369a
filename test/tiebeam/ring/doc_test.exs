# Runs the ring, pool and dynamic supervisor doctests on a single-node cluster.
defmodule Tiebeam.Ring.DocTest do
  use ExUnit.Case

  setup_all do: Support.SingleVoter.start(MyApp.Cluster)

  doctest Tiebeam.DynamicSupervisor
  doctest Tiebeam.Placement
  doctest Tiebeam.Pool
end
