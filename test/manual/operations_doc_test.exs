# Checks the operations doctests and the table of metrics on a single-node cluster.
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

  describe "the table of metrics" do
    test "matches a BEAM node with a witness" do
      options = [name: Witnessed, process: :witnessed, witness: Support.Witness.start().option]
      start_supervised!({Tiebeam, [expect: 1] ++ options})
      Support.Eventually.eventually(fn -> Tiebeam.health(Witnessed).witness end)

      exported =
        for [_, name, type] <-
              Regex.scan(~r/^# TYPE (\w+) (\w+)$/m, Tiebeam.Metrics.prometheus(Witnessed)),
            do: if(type == "counter", do: name <> "_total", else: name)

      assert Enum.sort(exported) == documented_metrics() -- ["tiebeam_service_handles"]
    end

    test "matches the source of a Rust node" do
      source = File.read!("native/tiebeam_node/src/cluster/membership/metrics.rs")
      gauges = Regex.scan(~r/self\.(?:gauge|describe)\(\s*"(\w+)"(, "counter")?/, source)
      counters = Regex.scan(~r/\(\s*"(\w+)",\s*"[^"]+",\s*(?:metrics|health|losses)\.\w+/, source)

      exported =
        for([_, name] <- gauges, do: "tiebeam_#{name}") ++
          for([_, name, _counter] <- gauges, do: "tiebeam_#{name}_total") ++
          for [_, name] <- counters, do: "tiebeam_#{name}_total"

      assert Enum.sort(exported) == documented_metrics()
    end
  end

  defp documented_metrics do
    {:docs_v1, _, _, _, %{"en" => reference}, _, _} = Code.fetch_docs(Tiebeam.Metrics)

    cells =
      for text <- [File.read!("docs/monitoring.md"), reference],
          [table] = Regex.run(~r/^\| metric \|.*?\n\n/ms, text),
          [_, cell] <- Regex.scan(~r/^\| ([^|]+) \|/m, table),
          do: cell

    Enum.sort(for cell <- cells, [name] <- Regex.scan(~r/tiebeam_\w+/, cell), do: name)
  end
end
