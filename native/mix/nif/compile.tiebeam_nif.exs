for part <- ~w(cargo demand receipt shared), do: Code.require_file("#{part}.exs", __DIR__)
Mix.TiebeamNif.Shared.load(~w(Download Prebuilt Target))

# Runs when Mix loads `mix.exs`, because it may never run the compiler below.
Mix.TiebeamNif.Receipt.invalidate_incomplete_builds(Path.expand("../../..", __DIR__))

defmodule Mix.Tasks.Compile.TiebeamNif do
  @moduledoc false
  # Installs the NIF for `Tiebeam.Native` into `priv`, from the file in `TIEBEAM_NIF`, a prebuilt
  # library or a Cargo build. The choice depends on the package and the platform. See `Prebuilt`.
  # Installs none if nothing needs it. See `Demand`.

  use Mix.Task.Compiler

  alias Mix.TiebeamNif.{Cache, Cargo, Demand, Fingerprint, Permissions}
  alias Mix.TiebeamNif.{Prebuilt, Probe, Receipt, Shared, Target}

  # Every Mix task compiles this file, so these are only loaded for a build from source.
  @compile {:no_warn_undefined, [Cache, Fingerprint, Permissions, Probe]}

  @crate Path.expand("../../tiebeam_nif", __DIR__)
  @list Path.join(@crate, "prebuilt.config")

  @impl true
  def run(_args) do
    link_priv()
    result = update(library())
    Receipt.update(Mix.Project.app_path(), library())
    result
  end

  defp update(library) do
    cond do
      file = Prebuilt.location("TIEBEAM_NIF") -> install(custom_library(file), library)
      Demand.needed?() -> obtain(library)
      # A leftover would hide that a fresh build has no NIF.
      File.rm(library) == :ok -> {:ok, []}
      true -> {:noop, []}
    end
  end

  @impl true
  def manifests, do: [library()]

  @impl true
  def clean do
    File.rm(library())
    :ok
  end

  # rebar_mix compiles the package as a top-level project, copies `ebin` and deletes `_build`. The
  # NIF survives if Mix links `priv` to the package's directory. Other builds do not create that
  # directory, because all projects and targets that use a checkout would then share one NIF.
  defp link_priv do
    if Mix.Project.app_path() == Path.expand("_build/prod/lib/tiebeam") do
      File.mkdir_p!("priv")
      Mix.Project.build_structure()
    end
  end

  defp obtain(library) do
    system = Target.system()

    case Prebuilt.find(@list, system, "NIF") do
      {:ok, prebuilt} -> prebuilt(prebuilt, library)
      {:none, reason} -> update_build(library, system.target, reason)
      :source -> update_build(library, system.target, nil)
    end
  end

  # Check the installed library first, so that recompiling needs no network.
  defp prebuilt(prebuilt, library) do
    with {:ok, bytes} <- File.read(library), true <- Prebuilt.checksum_valid?(prebuilt, bytes) do
      {:noop, []}
    else
      _ ->
        case Prebuilt.fetch(prebuilt) do
          {:ok, bytes} -> install(bytes, library)
          {:error, message} -> Mix.raise(message)
        end
    end
  end

  defp update_build(library, target, cause) do
    Shared.load(~w(Permissions))
    Enum.each(~w(cache fingerprint), &Code.require_file("#{&1}.exs", __DIR__))
    sources = Fingerprint.sources()
    inputs = Fingerprint.inputs(sources, target)
    directory = Cargo.target_directory()

    current? = fn -> Fingerprint.current?(inputs, library) end

    try do
      if can_build?(directory) or not current?.() do
        result = build(library, directory, sources, cause)
        Fingerprint.save(inputs, library)
        result
      else
        {:noop, []}
      end
    rescue
      error in Mix.Error ->
        unless Permissions.denied?(error.message) and current?.(),
          do: reraise(error, __STACKTRACE__)

        Permissions.warn_kept("the NIF")
        {:noop, []}
    end
  end

  # Later Docker stages, cron and sudo often have no Rust, or only the system's old one.
  defp can_build?(directory) do
    Permissions.can_build?(Path.join(directory || Path.join(@crate, "target"), "release")) and
      Cargo.usable?()
  end

  defp build(library, directory, sources, cause) do
    announcement =
      if not File.exists?(library) do
        Cargo.check()
        announcement(cause)
      end

    output = Cache.build(directory, sources, announcement)
    result = install(output.bytes, library)

    if result == {:ok, []} and output.cached? and native?(output.library, directory) and
         not links?(library) do
      # Build scripts and procedural macros were linked on the same system.
      Cargo.clean(output.packages, Cache.target(output.library, directory), Target.cargo_env())
      announcement = announcement("the cached NIF does not load on this system")
      install(Cache.build(directory, sources, announcement).bytes, library)
    end

    result
  end

  defp links?(library) do
    Code.require_file("probe.exs", __DIR__)
    Probe.links?(library)
  end

  defp announcement(cause) do
    reason = if cause, do: "#{cause}; building the NIF", else: "building the NIF"
    "tiebeam: #{reason} with cargo, which takes a few minutes"
  end

  # Cargo's configuration can select another platform too, which then names a directory.
  defp native?(file, directory) do
    not Target.cross?() and directory != nil and
      Cache.target(file, directory) in [nil, Target.system().target]
  end

  defp install(bytes, library) do
    if File.read(library) == {:ok, bytes} do
      {:noop, []}
    else
      File.mkdir_p!(Path.dirname(library))

      # Replace the file instead of overwriting it, because a running node has it mapped.
      File.rm(library)
      File.write!(library, bytes)
      {:ok, []}
    end
  end

  # Every build of the NIF contains its module name, which identifies it.
  defp custom_library(file) do
    bytes = read(file)

    if :binary.match(bytes, "Elixir.Tiebeam.Native") == :nomatch,
      do: Mix.raise("invalid TIEBEAM_NIF: #{file} is not the tiebeam NIF")

    bytes
  end

  defp read(file) do
    case File.read(file) do
      {:ok, bytes} ->
        bytes

      {:error, reason} ->
        Mix.raise("tiebeam: failed to read the NIF #{file}: #{:file.format_error(reason)}")
    end
  end

  # The VM expects `.so` even where the native suffix is `.dylib`.
  defp library do
    suffix = if match?({:win32, _}, :os.type()), do: ".dll", else: ".so"
    Path.join([Mix.Project.app_path(), "priv", "native", "tiebeam_nif" <> suffix])
  end
end
