# Checks that each figure in the README's table is a cell of docs/benchmarks.md.
defmodule ReadmeTest do
  use ExUnit.Case, async: true

  @writes "writes per second"
  @names "registrations per second"
  @start "start 10,000 children"
  @recovery "SIGKILL, until that node's children run again"

  # The README's rows, each with the row and column of its two figures.
  @figures [
    {"durable writes, 64 clients, three Rust nodes", {"Rust nodes", @writes}, {"ra", @writes}},
    {"durable writes, 64 clients, three BEAM nodes", {"BEAM nodes", @writes}, {"ra", @writes}},
    {"name registrations, 16 callers", {@names, "Tiebeam"}, {@names, "syn"}},
    {"starting 10,000 children", {@start, "Tiebeam"}, {@start, "Horde"}},
    {"recovering a killed node's children", {@recovery, "Tiebeam"}, {@recovery, "Horde"}},
    {"small service calls, one caller, polling", {"one caller", "service"},
     {"one caller", "port"}},
    {"small service calls, one caller, no polling", {"one caller", "with `busy_poll: false`"},
     {"one caller", "port"}},
    {"small service calls, 4 callers, polling", {"4 callers", "service"}, {"4 callers", "port"}},
    {"small service calls, 64 callers, polling", {"64 callers", "service"},
     {"64 callers", "port"}}
  ]

  test "the README's figures match the benchmarks" do
    cells =
      for [[_ | columns] | rows] <- tables("docs/benchmarks.md"),
          [row | values] <- rows,
          {column, value} <- Enum.zip(columns, values),
          into: %{},
          do: {{without_version(row), without_version(column)}, number(value)}

    expected =
      for {row, own, other} <- @figures,
          do: {row, Map.fetch!(cells, own), Map.fetch!(cells, other)}

    shown =
      for [["workload" | _] | rows] <- tables("README.md"),
          [row, own, other] <- rows,
          do: {row, number(own), number(other)}

    assert shown == expected
  end

  # Returns each table as rows of cells, beginning with the header.
  defp tables(path) do
    for [table] <- Regex.scan(~r/(?:^\|.*\n)+/m, File.read!(path)) do
      for "| " <> _ = line <- String.split(table, "\n"),
          do: line |> String.split("|", trim: true) |> Enum.map(&String.trim/1)
    end
  end

  defp without_version(label), do: String.replace(label, ~r/ \d+\.[\d.]+$/, "")
  defp number(cell), do: Regex.run(~r/\d[\d,.]*/, cell)
end
