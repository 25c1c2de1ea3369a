# Runs the operations doctests on a single-node cluster.
defmodule OperationsDocTest do
  use ExUnit.Case

  setup_all do
    start_supervised!({Tiebeam, name: MyApp.Cluster})
    :ok
  end

  doctest Tiebeam.Capabilities
  doctest Tiebeam.Metrics
  doctest Tiebeam.Plug.Health
  doctest Tiebeam.Test
end
