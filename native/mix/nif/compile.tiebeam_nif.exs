for part <- ~w(demand receipt shared), do: Code.require_file("#{part}.exs", __DIR__)
Mix.TiebeamNif.Shared.load(~w(Download Prebuilt Target))

# Runs when Mix loads `mix.exs`, because it may never run the compiler below.
Mix.TiebeamNif.Receipt.invalidate_incomplete_builds(Path.expand("../../..", __DIR__))

defmodule Mix.Tasks.Compile.TiebeamNif do
  @moduledoc false
  # Installs the NIF for `Tiebeam.Native` into `priv`, from the file in `TIEBEAM_NIF`, a prebuilt
  # library or a Cargo build. The choice depends on the package and the platform. See `Prebuilt`.
  # Installs none if nothing needs it. See `Demand`.

  use Mix.Task.Compiler

  alias Mix.TiebeamNif.{Build, Demand, Prebuilt, Receipt, Target}

  # Every Mix task compiles this file, so this is only loaded for a build from source.
  @compile {:no_warn_undefined, Build}

  @list Path.expand("../../tiebeam_nif/prebuilt.config", __DIR__)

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
    case Prebuilt.find(@list, Target.system(), "NIF") do
      {:ok, prebuilt} -> prebuilt(prebuilt, library)
      {:none, reason} -> build(library, reason)
      :source -> build(library, nil)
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

  defp build(library, cause) do
    Code.require_file("build.exs", __DIR__)
    Build.run(library, cause, &install(&1, library))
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
