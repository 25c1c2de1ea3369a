# Checks that each figure in the README's table is a cell of docs/benchmarks.md.
defmodule ReadmeTest do
  use ExUnit.Case, async: true

  @writes "writes per second"
  @names "registrations per second"
  @start "start 10,000 children"
  @recovery "SIGKILL, until that node's children run again"
  @tiny "one struct, 4 callers"
  @structs "1,000 structs, 4 callers"

  # The README's rows, each with the row and column of its figures.
  @figures [
    {"durable writes, 64 clients, three Rust nodes", {"Rust nodes", @writes}, {"ra", @writes}},
    {"durable writes, 64 clients, three BEAM nodes", {"BEAM nodes", @writes}, {"ra", @writes}},
    {"name registrations, 16 callers", {@names, "Tiebeam"}, {@names, "syn"}},
    {"starting 10,000 children", {@start, "Tiebeam"},
     [{@start, "Horde"}, {@start, "ProcessHub"}]},
    {"recovering a killed node's share of them", {@recovery, "Tiebeam"}, {@recovery, "Horde"}},
    {"service calls with #{@tiny}", {@tiny, "service"}, [{@tiny, "port"}, {@tiny, "dirty NIF"}]},
    {"service calls with #{@structs}", {@structs, "service"},
     [{@structs, "port"}, {@structs, "dirty NIF"}]}
  ]

  test "the README's figures match the benchmarks" do
    cells =
      for [[_ | columns] | rows] <- tables("docs/benchmarks.md"),
          [row | values] <- rows,
          {column, value} <- Enum.zip(columns, values),
          into: %{},
          do: {{without_version(row), without_version(column)}, number(value)}

    expected =
      for {row, own, others} <- @figures,
          do: {row, Map.fetch!(cells, own), Enum.map(List.wrap(others), &Map.fetch!(cells, &1))}

    shown =
      for [["workload" | _] | rows] <- tables("README.md"),
          [row, own, others] <- rows,
          do: {row, number(own), Enum.map(String.split(others, ", "), &number/1)}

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
