# Compares the table in README.md with the check numbers in the test names.
defmodule Conformance.ChecksTest do
  use ExUnit.Case, async: true

  @moduletag :extended

  @directory "test/conformance"
  @last 77

  test "every check has a test or an exemption" do
    assert Enum.map(table(), &elem(&1, 0)) == Enum.to_list(1..@last)

    for {number, reason} <- table(),
        files(reason) == [],
        do: assert(String.length(reason) > 20, "check #{number}")
  end

  test "the table lists each check's test files" do
    for {number, description} <- table(),
        do: assert({number, files(description)} == {number, named(number)})

    assert Enum.all?(Map.keys(names()), &(&1 in 1..@last))
  end

  # Returns each row's check number and last column.
  defp table do
    for row <-
          Regex.scan(
            ~r/^\| (\d+) \| [^|]+ \| ([^|]+) \|$/m,
            File.read!("#{@directory}/README.md")
          ) do
      [_, number, description] = row
      {String.to_integer(number), description}
    end
  end

  defp files(description),
    do: ~r/`(\w+_test\.exs)`/ |> Regex.scan(description) |> Enum.map(&List.last/1)

  defp named(number), do: names() |> Map.get(number, []) |> Enum.uniq()

  # Maps each check number to its test files.
  defp names do
    for path <- Enum.sort(Path.wildcard("#{@directory}/*_test.exs")),
        [_, number] <- Regex.scan(~r/^\s*test "check (\d+)\b/m, File.read!(path)),
        reduce: %{} do
      names ->
        Map.update(
          names,
          String.to_integer(number),
          [Path.basename(path)],
          &(&1 ++ [Path.basename(path)])
        )
    end
  end
end
