defmodule Tiebeam.RustService.Executable do
  @moduledoc false
  # Locates a service's executable and its shared libraries.
  #
  # Mix links `priv` into every environment's build, so a file there cannot belong to one of them.
  # Under Mix, a service therefore runs from a directory beside `ebin`. Releases use the copy in
  # `priv`.

  alias Tiebeam.RustService.Definition

  @doc "Returns the directory of Mix's builds, relative to the application."
  @spec build_root() :: Path.t()
  def build_root, do: "tiebeam_services"

  @doc "Returns the directory of the copies for releases, relative to the application."
  @spec release_dir() :: Path.t()
  def release_dir, do: "priv/native"

  @doc "Returns the executable's path at runtime."
  @spec path(Definition.t()) :: Path.t()
  def path(definition) do
    if definition.executable && definition.release_path == nil,
      do: definition.executable,
      else: path(definition, Application.app_dir(definition.otp_app))
  end

  @doc "Returns the executable's path for an application in `app_dir`."
  @spec path(Definition.t(), Path.t()) :: Path.t()
  def path(%{executable: nil, crate: crate}, app_dir) do
    built = Path.join([app_dir, build_root(), "#{crate}", "#{crate}"])
    if File.exists?(built), do: built, else: Path.join([app_dir, release_dir(), "#{crate}"])
  end

  def path(definition, app_dir) do
    if File.dir?(Path.join(app_dir, ".mix")) and File.exists?(definition.executable),
      do: definition.executable,
      else: Path.join(app_dir, definition.release_path)
  end

  @doc "Returns the shared libraries in a directory."
  @spec libraries(Path.t()) :: [Path.t()]
  def libraries(directory) do
    for {:ok, names} <- [File.ls(directory)],
        name <- Enum.sort(names),
        name =~ ~r/\.(so(\.\d+)*|dylib)\z/,
        path = Path.join(directory, name),
        File.regular?(path),
        do: path
  end

  @doc "Adds the executable's libraries to the loader's search path, as `cargo run` does."
  @spec put_library_path(map, Path.t()) :: map
  def put_library_path(env, executable) do
    own = Path.dirname(executable)
    root = Path.dirname(own)

    # A project may keep further libraries beside the release's copy.
    release =
      if Path.basename(root) == build_root(),
        do: [Path.join(Path.dirname(root), release_dir())],
        else: []

    case Enum.filter([own | release], &(libraries(&1) != [])) do
      [] ->
        env

      directories ->
        given = Map.get(env, "LD_LIBRARY_PATH", System.get_env("LD_LIBRARY_PATH"))
        # An empty entry would mean the working directory.
        entries = if given in [nil, ""], do: directories, else: directories ++ [given]
        Map.put(env, "LD_LIBRARY_PATH", Enum.join(entries, ":"))
    end
  end

  @doc "Returns a value that changes when the executable or one of its libraries is replaced."
  @spec fingerprint(Definition.t()) :: [tuple]
  def fingerprint(definition) do
    executable = path(definition)

    for file <- [executable | libraries(Path.dirname(executable))],
        {:ok, stat} <- [File.stat(file, time: :posix)],
        do: {file, stat.inode, stat.size, stat.mtime}
  end
end
