defmodule Mix.Tiebeam.Dependency do
  @moduledoc false
  # Points a crate at the project's Tiebeam dependency, so that both languages use one version.
  # The manifest names its real path, so Cargo works on a fresh clone after `mix deps.get`.

  alias Mix.Tiebeam.{Files, Overlay, Project, Workspace}

  @doc "Returns the dependency's path for a manifest in `directory`."
  @spec path(Path.t()) :: Path.t()
  def path(directory) do
    declared = List.keyfind(Mix.Project.config()[:deps], :tiebeam, 0, {})
    options = declared |> Tuple.to_list() |> Enum.find([], &is_list/1)

    if Path.type(options[:path] || ".") == :absolute,
      do: package(),
      else: Files.relative(package(), directory)
  end

  @doc """
  Updates the manifests of a crate, its workspace and its path dependencies.

  In a dependency, it updates their copies in the `Overlay`.
  """
  @spec sync(Path.t()) :: :ok
  def sync(crate) do
    root = Workspace.root(crate)
    directories = Enum.reduce([crate | List.wrap(root)], [], &collect/2)

    sources = Enum.map(directories, &manifest/1)

    if Project.dependency?() do
      Overlay.sync(
        for directory <- directories, manifest(directory) != "", into: %{} do
          {directory, Regex.replace(pattern(), manifest(directory), &redirect_copy/4)}
        end
      )
    else
      for directory <- directories, do: edit(directory, &redirect(&1, directory))
      if root && Enum.any?(sources, &(&1 =~ pattern())), do: edit(root, &exclude(&1, root))
    end

    :ok
  end

  defp redirect_copy(_entry, key, _old, crate), do: key <> package() <> crate

  defp pattern, do: ~r/(\bpath\s*=\s*")([^"\n]+)(\/native\/tiebeam_\w+")/

  # Follows path dependencies, except into Tiebeam.
  defp collect(directory, found) do
    if directory in found or directory =~ ~r"/native/tiebeam_\w+$" do
      found
    else
      ~r/\bpath\s*=\s*"([^"\n]+)"/
      |> Regex.scan(manifest(directory), capture: :all_but_first)
      |> Enum.reduce([directory | found], &collect(Path.expand(hd(&1), directory), &2))
    end
  end

  defp redirect(source, directory) do
    Regex.replace(pattern(), source, fn entry, key, old, crate ->
      if Path.expand(old, directory) == package(),
        do: entry,
        else: key <> path(directory) <> crate
    end)
  end

  # Path dependencies below a workspace's root become its members, but Tiebeam has its own.
  defp exclude(source, root) do
    with true <- package() != root and Files.inside?(package(), root),
         {:ok, edited} <- Workspace.exclude(source, Files.relative(package(), root)) do
      edited
    else
      _unchanged -> source
    end
  end

  defp edit(directory, change) do
    source = manifest(directory)
    edited = change.(source)

    if edited != source do
      path = Files.relative(Path.join(directory, "Cargo.toml"), File.cwd!())
      Mix.shell().info([:green, "* updating ", :reset, "Tiebeam's path in #{path}"])
      File.write!(path, edited)
    end
  end

  defp manifest(directory) do
    case File.read(Path.join(directory, "Cargo.toml")) do
      {:ok, source} -> source
      {:error, _reason} -> ""
    end
  end

  defp package do
    Mix.Project.deps_paths()[:tiebeam] || Mix.raise("tiebeam is not a dependency of this project")
  end
end
