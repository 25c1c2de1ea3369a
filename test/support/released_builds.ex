defmodule Support.ReleasedBuilds do
  @moduledoc "The released commits of `test/released_builds.txt`, which `bin/test upgrade` builds."

  @doc "Returns all commits, oldest first."
  def all do
    lines = "test/released_builds.txt" |> File.read!() |> String.split("\n", trim: true)
    Enum.reject(lines, &String.starts_with?(&1, "#"))
  end

  @doc "Returns `first` and all later commits."
  def since(first) do
    with [] <- Enum.drop_while(all(), &(&1 != first)),
         do: raise(ArgumentError, "test/released_builds.txt does not list #{first}")
  end
end
