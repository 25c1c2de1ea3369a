defmodule Mix.Tiebeam.Build do
  @moduledoc false
  # The build of a service in the current Mix environment: a directory with the executable, its
  # libraries, and a manifest that tells without Cargo whether they match the sources.

  alias Mix.Tiebeam.{Cargo, Diagnostics, Files, Libraries, Snapshot, Sources}
  alias Tiebeam.RustService.{Executable, Server}

  @type service :: %{
          name: atom,
          path: Path.t(),
          profile: String.t() | atom,
          cargo_args: [String.t()]
        }

  @doc "Returns the services in the project's `:tiebeam_services`."
  @spec services() :: [service]
  def services do
    for entry <- Mix.Project.config()[:tiebeam_services] || [] do
      {name, options} = if is_tuple(entry), do: entry, else: {entry, []}
      profile = if Mix.env() == :prod, do: "release", else: "dev"

      options
      |> Tiebeam.Arguments.options!(path: "native/#{name}", profile: profile, cargo_args: [])
      |> Map.update!(:path, &Path.expand/1)
      |> Map.put(:name, name)
    end
  end

  @doc """
  Brings the build up to date. Cargo runs whenever it is available, because only it knows about
  the toolchain and the variables that build scripts read.
  """
  @spec run(service) :: {:ok | :noop | :error, [Diagnostics.t()]}
  def run(service) do
    with :ok <- check_crate(service),
         {:ok, workspace} <- Cargo.workspace(service),
         {:ok, output, sources} <- Sources.build(service, workspace) do
      {install(service, workspace, output, sources), output.diagnostics}
    else
      {:unavailable, reason} ->
        if current?(service),
          do: {:noop, diagnostics(service)},
          else: {:error, [Diagnostics.failure(service, reason)]}

      {:error, diagnostics} ->
        {:error, diagnostics}
    end
  end

  @doc "Returns whether the build matches the sources and the options."
  @spec current?(service) :: boolean
  def current?(service) do
    manifest = manifest(service)

    installed?(service, manifest) and manifest.options == options(service) and
      Snapshot.changed(
        manifest.sources,
        Snapshot.retake(manifest.sources, Path.expand(manifest.root, service.path))
      ) == []
  end

  @doc "Returns the paths and digests of a successful build's files."
  @spec files(service) :: [{Path.t(), binary}]
  def files(service),
    do: for({name, digest} <- manifest(service)[:files] || [], do: {path(service, name), digest})

  @doc "Returns the warnings of the last successful build."
  @spec diagnostics(service) :: [Diagnostics.t()]
  def diagnostics(service), do: manifest(service)[:diagnostics] || []

  @spec manifest_path(service) :: Path.t()
  def manifest_path(service), do: path(service, ".manifest")

  @doc "Removes the builds of all but these services."
  @spec prune([service]) :: :ok
  def prune(services), do: Files.prune(root(), Enum.map(services, &"#{&1.name}"))

  @doc "Restarts a service module if this VM runs another build of it than the installed one."
  @spec restart_outdated(module) :: :ok | :noop
  def restart_outdated(module) do
    if Server.outdated?(module) do
      Mix.shell().info("Restarting #{inspect(module)}")

      with {:error, reason} <- Server.restart(module),
           do: Mix.shell().error("failed to restart #{inspect(module)}: #{inspect(reason)}")

      :ok
    else
      :noop
    end
  end

  defp check_crate(service) do
    manifest = Path.relative_to_cwd(Path.join(service.path, "Cargo.toml"))
    reason = "#{manifest} does not exist; check :tiebeam_services in mix.exs"
    if File.regular?(manifest), do: :ok, else: {:error, [Diagnostics.failure(service, reason)]}
  end

  defp install(service, workspace, output, sources) do
    old = manifest(service)
    candidates = library_candidates(workspace, output)
    libraries = Snapshot.take(candidates, workspace.target, old[:libraries] || %{})

    unchanged? =
      installed?(service, old) and Snapshot.changed(old.libraries, libraries) == [] and
        File.read(path(service, service.name)) == {:ok, output.bytes}

    Files.write_cache(manifest_path(service), %{
      files: if(unchanged?, do: old.files, else: copy(service, output, candidates)),
      libraries: libraries,
      options: options(service),
      root: Files.relative(workspace.root, service.path),
      sources: sources,
      diagnostics: output.diagnostics
    })

    if unchanged?, do: :noop, else: :ok
  end

  # Libraries outside the project and the target directory belong to the system.
  defp library_candidates(workspace, output) do
    own = [workspace.target, workspace.root, File.cwd!()]

    linked =
      for path <- Enum.sort(output.link_paths),
          path = Path.expand(path, workspace.root),
          Enum.any?(own, &Files.inside?(path, &1)),
          do: path

    Enum.flat_map(Enum.uniq([Path.dirname(output.executable) | linked]), &Executable.libraries/1)
  end

  defp copy(service, output, candidates) do
    libraries = Libraries.select(output.bytes, candidates, Path.dirname(output.executable))

    files =
      libraries
      |> Stream.map(&{Path.basename(&1), File.read!(&1)})
      |> Stream.concat([{"#{service.name}", output.bytes}])
      |> Map.new(fn {name, bytes} ->
        Files.install(path(service, name), bytes)
        {name, :erlang.md5(bytes)}
      end)

    Files.prune(path(service, ""), Map.keys(files))
    files
  end

  defp installed?(service, manifest),
    do: manifest != nil and Enum.all?(Map.keys(manifest.files), &File.exists?(path(service, &1)))

  defp options(service), do: %{service | path: Files.relative(service.path, File.cwd!())}
  defp manifest(service), do: Files.read_cache(manifest_path(service))
  defp path(service, name), do: Path.join([root(), "#{service.name}", "#{name}"])
  defp root, do: Path.join(Mix.Project.app_path(), Executable.build_root())
end
