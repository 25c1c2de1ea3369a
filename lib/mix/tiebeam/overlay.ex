defmodule Mix.Tiebeam.Overlay do
  @moduledoc false
  # Lets a dependency be built without changing its files. Cargo runs in a tree of links in
  # `_build`, where only the manifests and the lock file are copies.

  alias Mix.Tiebeam.{Files, Permissions}
  alias Tiebeam.RustService.Executable

  # Entries that a build creates, or must not see.
  @excluded ~w(.git _build target)
  @copied ~w(Cargo.toml Cargo.lock)

  @doc "Returns the counterpart of an absolute path."
  @spec path(Path.t()) :: Path.t()
  def path(original),
    do: Path.join([Mix.Project.app_path(), Executable.build_root(), ".overlay", original])

  @doc "Creates the counterparts of Cargo packages. `manifests` has the `Cargo.toml` of each."
  @spec sync(%{Path.t() => String.t()}) :: :ok
  def sync(manifests) do
    ancestors = Enum.map([File.cwd!() | Map.keys(manifests)], &Files.ancestors/1)
    base = Enum.find(hd(ancestors), fn directory -> Enum.all?(ancestors, &(directory in &1)) end)

    for directory <- ancestors |> Enum.concat() |> Enum.uniq() |> Enum.sort(),
        Files.inside?(directory, base) do
      # A manifest that belongs to none of the packages must not be seen either.
      link_entries(directory, path(directory), @excluded ++ @copied)
    end

    for {directory, manifest} <- manifests do
      Files.write(path(Path.join(directory, "Cargo.toml")), manifest)
      copy_lock(directory)
    end

    :ok
  end

  @doc "Makes the application's `priv/native` a directory of the build, instead of the source."
  @spec detach_priv() :: :ok
  def detach_priv do
    for directory <- ["priv", Executable.release_dir()],
        copy = Path.join(Mix.Project.app_path(), directory),
        match?({:ok, _source}, File.read_link(copy)),
        do: link_entries(Path.expand(directory), copy, [".tiebeam"])

    :ok
  end

  # Cargo updates its copy, which stays until the original changes.
  defp copy_lock(directory) do
    [copy, stamp] = for name <- ~w(Cargo.lock .Cargo.lock), do: path(Path.join(directory, name))

    with {:ok, lock} <- File.read(Path.join(directory, "Cargo.lock")),
         true <- File.read(stamp) != {:ok, lock},
         do: Enum.each([copy, stamp], &Files.write(&1, lock))
  end

  defp link_entries(from, to, except) do
    with {:ok, _source} <- File.read_link(to), do: File.rm!(to)
    File.mkdir_p!(to)

    for name <- File.ls!(to),
        link = Path.join(to, name),
        not File.exists?(link),
        do: File.rm(link)

    # A read-only build does without the files that have appeared since.
    for true <- [Permissions.writable?(to)],
        {:ok, names} <- [File.ls(from)],
        name <- names -- except,
        link = Path.join(to, name),
        not File.exists?(link) and File.exists?(Path.join(from, name)),
        do: File.ln_s!(Path.join(from, name), link)
  end
end
