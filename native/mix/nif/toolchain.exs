defmodule Mix.TiebeamNif.Toolchain do
  @moduledoc false
  # Checks that the installed Rust can build the NIF.

  @crate Path.expand("../../tiebeam_nif", __DIR__)

  @doc "Returns whether cargo is in `PATH`, runs, and is recent enough."
  def usable? do
    case version("cargo") do
      {:ok, version} -> not too_old?(version)
      _unavailable -> false
    end
  end

  @doc "Raises if cargo or rustc is missing or too old, with a clearer message than Cargo's."
  def check do
    needed = minimum_version()

    for program <- ["cargo", System.get_env("RUSTC") || "rustc"] do
      case version(program) do
        nil ->
          Mix.raise(
            "tiebeam: #{program} not found in PATH; building the NIF requires Rust " <>
              "#{needed}. #{remedy()}"
          )

        # A version manager's shim is in PATH, but works only where a version is selected.
        {:error, path, text} ->
          Mix.raise(
            "tiebeam: failed to run #{path} (building the NIF requires Rust #{needed}): #{text}"
          )

        {:ok, version} ->
          if too_old?(version) do
            Mix.raise(
              "tiebeam: Rust is too old: #{System.find_executable(program)} is #{version}, " <>
                "and building the NIF requires Rust #{needed}. #{remedy()}"
            )
          end
      end
    end

    :ok
  end

  defp version(program) do
    if path = System.find_executable(program) do
      {text, status} = System.cmd(path, ["--version"], cd: @crate, stderr_to_stdout: true)

      # A wrapper may print its own version first.
      case status == 0 && Regex.run(~r/(?:^|cargo |rustc )(1\.\d+\.\d+)/m, text) do
        [_, version] -> {:ok, version}
        _ -> {:error, path, String.trim(text)}
      end
    end
  end

  defp too_old?(version), do: Version.compare(version, minimum_version() <> ".0") == :lt

  defp minimum_version do
    manifest = File.read!(Path.join(@crate, "Cargo.toml"))
    [_, version] = Regex.run(~r/^rust-version = "([^"]+)"/m, manifest)
    version
  end

  defp remedy do
    "Install Rust from https://rustup.rs, or set TIEBEAM_NIF to the path of a NIF built " <>
      "elsewhere. A project that uses no cluster and no collected handle can instead set " <>
      "`tiebeam_nif: false` in project/0 of mix.exs."
  end
end
