Mix.TiebeamNif.Shared.load(~w(Files Permissions Snapshot Cache Runner Cargo))
for part <- ~w(probe toolchain), do: Code.require_file("#{part}.exs", __DIR__)

defmodule Mix.TiebeamNif.Build do
  @moduledoc false
  # Builds the NIF from source. It is always optimised, because it runs in production.
  #
  # A usable Cargo runs on every compilation, because only it knows about the toolchain and its
  # flags. Otherwise a manifest tells whether the installed NIF matches the sources. Its paths are
  # relative to the package's root, where Mix compiles, so it survives copying the project.

  alias Mix.TiebeamNif.{Cargo, Files, Permissions, Probe, Snapshot, Target, Toolchain}

  @crate "native/tiebeam_nif"
  @manifest ".mix/compile.tiebeam_nif.sources"

  @doc "Brings `library` up to date, by calling `install` with its content."
  def run(library, cause, install) do
    path = Path.join(Mix.Project.app_path(), @manifest)
    old = Files.read_cache(path)
    # A file that is saved during the build must not count as built.
    sources = Snapshot.take(source_files(), File.cwd!(), old[:sources] || %{})
    job = job()

    try do
      if can_build?(job) or not current?(old, sources, library) do
        result = build(job, library, cause, install)
        Files.write_cache(path, %{sources: sources, result: result(library)})
        result
      else
        {:noop, []}
      end
    rescue
      error in Mix.Error ->
        unless Permissions.denied?(error.message) and current?(old, sources, library),
          do: reraise(error, __STACKTRACE__)

        Permissions.warn_kept("the NIF")
        {:noop, []}
    end
  end

  # The NIF's crate and its path dependencies, which inherit settings from the root manifest.
  defp source_files do
    ["Cargo.toml", "#{@crate}/.cargo/config.toml"] ++
      Path.wildcard("native/tiebeam_{nif,core,store}/{Cargo.toml,build.rs}") ++
      Path.wildcard("native/tiebeam_{nif,core,store}/src/**/*.rs")
  end

  # Cargo may write the lock file during the build, so it is not among the sources.
  defp result(library) do
    digests = for file <- [library, "#{@crate}/Cargo.lock"], do: Snapshot.digest(file)
    {Target.system().target, digests}
  end

  defp current?(manifest, sources, library) do
    manifest[:result] == result(library) and Snapshot.changed(manifest.sources, sources) == []
  end

  # If Cargo cannot describe the crate, a build reports why.
  defp job do
    job = %{
      subject: "the NIF",
      directory: Path.expand(@crate),
      env: [TIEBEAM_NIF_DIGEST: false],
      profile: "release",
      flags: [],
      arguments: ~w(--message-format json-render-diagnostics),
      outputs: [Path.expand("#{@crate}/target")],
      product: ~r/tiebeam_nif\.(so|dylib|dll)\z/,
      announcement: nil
    }

    case System.find_executable("cargo") && Cargo.metadata(job) do
      {:ok, json} ->
        outputs =
          for key <- ~w(target_directory build_directory),
              path = Cargo.field(json, key),
              uniq: true,
              do: Path.expand(path)

        %{job | outputs: outputs}

      _unavailable ->
        job
    end
  end

  # Later Docker stages, cron and sudo often have no Rust, or only the system's old one.
  defp can_build?(job),
    do:
      Permissions.can_build?(Enum.map(job.outputs, &Path.join(&1, "release"))) and
        Toolchain.usable?()

  defp build(job, library, cause, install) do
    first? = not File.exists?(library)
    if first? or System.find_executable("cargo") == nil, do: Toolchain.check()
    %{product: product} = output = build!(job, if(first?, do: announcement(cause)))
    result = install.(product.bytes)
    # Cargo's configuration can select another platform too.
    native? = not Target.cross?() and product.target in [nil, Target.system().target]

    if result == {:ok, []} and product.fresh? and native? and not Probe.links?(library) do
      # Build scripts and procedural macros were linked on the same system.
      packages = Enum.uniq(Enum.map(output.artifacts, & &1.package))
      with {:error, reason} <- Cargo.clean(job, packages, product.target), do: fail(reason)

      install.(
        build!(job, announcement("the cached NIF does not load on this system")).product.bytes
      )
    end

    result
  end

  defp build!(job, announcement) do
    case Cargo.build(%{job | announcement: announcement}) do
      {:ok, output} ->
        output

      {:error, reason, _output} ->
        remedy =
          "If earlier builds come from another system, run `cargo clean` in #{job.directory}"

        fail("#{reason}\n\n#{remedy}")
    end
  end

  defp fail(reason), do: Mix.raise("tiebeam: failed to build the NIF: #{reason}")

  defp announcement(cause) do
    reason = if cause, do: "#{cause}; building the NIF", else: "building the NIF"
    "tiebeam: #{reason} with cargo, which takes a few minutes"
  end
end
