defmodule Support.ReleasedBuilds do
  @moduledoc "The supported releases in `test/released_builds.txt`, which `bin/test upgrade` builds."

  @doc "Returns all commits, oldest first."
  def all do
    lines = "test/released_builds.txt" |> File.read!() |> String.split("\n", trim: true)
    Enum.reject(lines, &String.starts_with?(&1, "#"))
  end
end
