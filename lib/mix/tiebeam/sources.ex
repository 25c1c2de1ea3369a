defmodule Mix.Tiebeam.Sources do
  @moduledoc false
  # Tracks the content of the files that a service was built from.
  #
  # Cargo compares modification times, so it misses a file that was replaced by an older one: after
  # a link moved to another checkout, or when two checkouts share a target directory. A record in
  # that directory finds such files, and their packages are cleaned before the build.
  #
  # Each service has a record. So has each path package outside its workspace, such as Tiebeam's,
  # because all services and Mix environments share the artifacts of those.

  alias Mix.Tiebeam.{Build, Crate, Diagnostics, Files, Snapshot}

  @configuration ~w(Cargo.toml .cargo/config .cargo/config.toml rust-toolchain rust-toolchain.toml)

  @doc "Builds a service. Also returns a snapshot of its sources, relative to the workspace root."
  @spec build(Build.service(), Crate.workspace()) ::
          {:ok, Crate.output(), Snapshot.t()} | {:error, [Diagnostics.t()]}
  def build(service, %{root: root} = workspace) do
    path = Path.join(workspace.private, "#{service.name}.#{service.profile}#{service.target}")
    record = Files.read_cache(path) || %{sources: %{}, packages: [], built_at: 0}
    started_at = System.os_time(:second)
    before = Snapshot.retake(record.sources, root)

    backdated = backdated_packages(record, before, root)
    Enum.each(backdated, &clean(service, workspace, &1, record))
    clean_shared(service, workspace, backdated)

    case Crate.build(service, workspace) do
      {:ok, output} ->
        sources = snapshot(list(service, workspace, output), root, before, started_at)
        saved = save(path, packages(output, root), sources, output.target, root)
        save_shared(service, workspace, packages(output, root), saved)
        # Cargo writes the lock file during the build.
        {:ok, output, Map.merge(sources, Snapshot.take(["Cargo.lock"], root, %{}))}

      # Cargo lists no sources after an error, but keeps the packages that it has built.
      {:error, output} ->
        built = packages(output, root)
        new = for {directory, _name} <- built -- record.packages, do: Path.expand(directory, root)
        files = Enum.flat_map(new, &(Snapshot.tree("#{&1}/src") ++ ["#{&1}/build.rs"]))
        sources = Map.merge(Snapshot.take(files, root, %{}), before)
        target = output.target || record[:target]
        saved = save(path, Enum.uniq(record.packages ++ built), sources, target, root)
        save_shared(service, workspace, built, saved)
        {:error, output.diagnostics}
    end
  end

  defp packages(output, root),
    do: for({directory, name} <- output.packages, do: {Path.relative_to(directory, root), name})

  defp clean(service, workspace, package, record) do
    cleaned? = Crate.clean(service, workspace, package, record[:target])

    if cleaned?,
      do:
        Mix.shell().info(
          "Rebuilding #{package}: a changed source is no newer than its last build"
        )

    cleaned?
  end

  # A package that this service does not use keeps its record, for one that does. The paths are
  # absolute, and stay so because none is inside `directory`.
  defp clean_shared(service, workspace, cleaned) do
    directory = shared_directory(service, workspace)

    for {:ok, names} <- [File.ls(directory)],
        path <- Enum.map(names, &Path.join(directory, &1)),
        record = Files.read_cache(path),
        current = Snapshot.retake(record.sources, directory),
        package <- backdated_packages(record, current, directory),
        package in cleaned or clean(service, workspace, package, record),
        do: File.rm(path)
  end

  defp save_shared(service, workspace, packages, record) do
    for {directory, name} <- packages, Path.type(directory) == :absolute do
      sources = Map.filter(record.sources, &String.starts_with?(elem(&1, 0), directory <> "/"))

      path =
        Path.join(shared_directory(service, workspace), "#{name}-#{:erlang.phash2(directory)}")

      Files.write_cache(path, %{record | packages: [{directory, name}], sources: sources})
    end
  end

  defp shared_directory(service, workspace),
    do: Path.join(Path.dirname(workspace.private), "shared.#{service.profile}#{service.target}")

  # Cargo notices files that were saved during the build, so the record has their latest content.
  defp save(path, packages, sources, target, root) do
    built_at = System.os_time(:second)
    sources = Snapshot.retake(sources, root)
    record = %{packages: packages, sources: sources, target: target, built_at: built_at}
    Files.write_cache(path, record)
    record
  end

  defp backdated_packages(record, current, root) do
    packages = for {directory, name} <- record.packages, do: {Path.expand(directory, root), name}

    for key <- Snapshot.changed(record.sources, current),
        file = Path.expand(key, root),
        not String.ends_with?(file, ["Cargo.lock" | @configuration]),
        File.regular?(file) and Files.mtime(file) <= record.built_at,
        {_directory, name} <- owners(packages, file),
        uniq: true,
        do: name
  end

  # Any of the project's own packages may include a file that is outside all of them.
  defp owners(packages, file) do
    case Enum.filter(packages, &Files.inside?(file, elem(&1, 0))) do
      [] -> Enum.reject(packages, &String.starts_with?(elem(&1, 1), "tiebeam_"))
      enclosing -> [Enum.max(enclosing)]
    end
  end

  # A file that was saved during the build must not count as built.
  defp snapshot(paths, root, before, started_at) do
    Map.new(Snapshot.take(paths, root, before), fn {key, entry} ->
      file = Path.expand(key, root)

      cond do
        is_map_key(before, key) -> {key, before[key]}
        File.regular?(file) and Files.mtime(file) > started_at -> {key, {:unknown, nil}}
        true -> {key, entry}
      end
    end)
  end

  defp list(service, workspace, output) do
    configuration =
      for directory <- Files.ancestors(service.path),
          name <- @configuration,
          do: Path.join(directory, name)

    # A build script may read any file of its package.
    packages =
      Enum.flat_map(output.packages, fn {directory, _name} ->
        script = Path.join(directory, "build.rs")
        if File.exists?(script), do: [directory], else: [script, "#{directory}/Cargo.toml"]
      end)

    (configuration ++ packages ++ dep_info(output, workspace.root))
    |> Enum.flat_map(&Snapshot.tree/1)
    |> Enum.reject(&Files.inside?(&1, workspace.target))
  end

  # Cargo lists the sources of all path packages in a Makefile rule beside the executable.
  defp dep_info(output, root) do
    with {:ok, rule} <- File.read(output.executable <> ".d"),
         [_target, files] <- String.split(rule, ": ", parts: 2) do
      for file <- String.split(files, ~r/(?<!\\) |\n/, trim: true),
          do: file |> String.replace("\\ ", " ") |> Path.expand(root)
    else
      _none -> Map.keys(output.packages)
    end
  end
end
