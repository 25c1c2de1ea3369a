defmodule Support.ReleasedBuild do
  @moduledoc "The last release, which `test/released_builds.txt` names and `bin/test upgrade` builds."

  def commit do
    lines = "test/released_builds.txt" |> File.read!() |> String.split("\n", trim: true)
    [commit] = Enum.reject(lines, &String.starts_with?(&1, "#"))
    commit
  end

  @doc "Returns its checkout, or one of the executables in it."
  def path(file \\ ""), do: Path.expand(Path.join(["_build/upgrade", commit(), file]))

  def ebin, do: path("_build/dev/lib/tiebeam/ebin")
end
