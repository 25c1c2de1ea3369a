defmodule Mix.Tiebeam.Sources do
  @moduledoc false
  # The files that decide, without Cargo, whether a service's build is current.

  alias Mix.Tiebeam.{Build, Cargo, Files, Snapshot}

  @configuration ~w(Cargo.toml .cargo/config .cargo/config.toml rust-toolchain rust-toolchain.toml)

  @doc """
  Returns a snapshot of a build's sources, relative to the workspace `root`. A file that was saved
  during the build must not count as built, so the snapshot from `before` it takes precedence.
  """
  @spec snapshot(Build.service(), Path.t(), Cargo.output(), Snapshot.t(), integer) :: Snapshot.t()
  def snapshot(service, root, output, before, started_at) do
    configuration =
      for directory <- Files.ancestors(service.path),
          name <- @configuration,
          do: Path.join(directory, name)

    packages =
      for %{local?: true, directory: directory} <- output.artifacts,
          name <- ~w(Cargo.toml build.rs),
          do: Path.join(directory, name)

    (configuration ++ packages ++ output.sources)
    |> Snapshot.take(root, before)
    |> Map.new(fn {key, entry} ->
      file = Path.expand(key, root)

      cond do
        is_map_key(before, key) -> {key, before[key]}
        File.regular?(file) and Files.mtime(file) > started_at -> {key, {:unknown, nil}}
        true -> {key, entry}
      end
    end)
    # Cargo writes the lock file during the build.
    |> Map.merge(Snapshot.take(["Cargo.lock"], root, %{}))
  end
end
