defmodule Mix.Tiebeam.Crate do
  @moduledoc false
  # Describes a service's crate to Cargo, and interprets the messages of its build.

  alias Mix.Tiebeam.{Build, BuildDirectory, Cargo, Diagnostics, Project}
  alias Tiebeam.Discovery.JSON

  @typedoc "`:build` has the intermediate files, and is usually `:target`. See `BuildDirectory`."
  @type workspace :: %{root: Path.t(), target: Path.t(), build: BuildDirectory.t()}

  @doc """
  Returns the crate's workspace root and output directories. Unless the user has configured the
  target directory, it is the project's.
  """
  @spec workspace(Build.service()) ::
          {:ok, workspace} | {:unavailable, String.t()} | {:error, [Diagnostics.t()]}
  def workspace(service) do
    with :ok <- check_cargo(),
         {:ok, json} <- Cargo.metadata(command(service)),
         {:ok, metadata} <- JSON.decode(json) do
      %{"workspace_root" => root, "target_directory" => configured} = metadata

      default? =
        configured == Path.join(root, "target") and System.get_env("CARGO_TARGET_DIR") == nil

      target = if default?, do: Project.target_dir(), else: configured
      target = Path.expand(List.last(flags(service, ["--target-dir"]), target), service.path)

      build =
        if metadata["build_directory"] in [nil, configured],
          do: target,
          else: metadata["build_directory"]

      build = BuildDirectory.choose(Path.expand(build), metadata)
      {:ok, %{root: root, target: target, build: build}}
    else
      {:unavailable, reason} ->
        {:unavailable, reason}

      {:error, {:json, _offset}} ->
        {:error, [Diagnostics.failure(service, "invalid output of `cargo metadata`")]}

      # A version manager's shim is in PATH even if no toolchain is installed.
      {:error, text} ->
        if match?({:ok, _version}, Cargo.run(command(service), ["--version"])),
          do: {:error, [Diagnostics.failure(service, text)]},
          else: {:unavailable, text}
    end
  end

  defp check_cargo do
    cond do
      match?({:win32, _name}, :os.type()) ->
        {:unavailable, "Rust services need Linux or macOS; on Windows, use WSL"}

      System.find_executable("cargo") == nil ->
        {:unavailable, "cargo is not in PATH; install Rust from https://rustup.rs"}

      true ->
        :ok
    end
  end

  @doc "Builds the executable. The caller prints the diagnostics."
  @spec build(Build.service(), workspace) ::
          {:ok, Cargo.output(), [Diagnostics.t()]} | {:error, [Diagnostics.t()]}
  def build(service, workspace) do
    build_dir = BuildDirectory.claim(workspace.build)
    command = command(service)

    arguments =
      ~w(--bin #{service.name} --message-format json-diagnostic-rendered-ansi) ++
        overflow_checks(service) ++ service.cargo_args ++ build_dir

    job =
      Map.merge(command, %{
        env: [CARGO_TARGET_DIR: workspace.target],
        flags: command.flags ++ build_dir,
        profile: "#{service.profile}",
        arguments: arguments,
        outputs: Enum.uniq([workspace.target, workspace.build.path]),
        product: ~r/\A#{service.name}\z/,
        announcement: nil
      })

    case Cargo.build(job) do
      {:ok, output} ->
        {:ok, output, diagnostics(output, workspace)}

      {:error, reason, output} ->
        diagnostics = diagnostics(output, workspace)

        if Enum.any?(diagnostics, &(&1.severity == :error)),
          do: {:error, diagnostics},
          else: {:error, diagnostics ++ [Diagnostics.failure(service, reason)]}
    end
  end

  @doc "Returns the directories that build scripts have added to the linker's search path."
  @spec link_paths(Cargo.output()) :: [Path.t()]
  def link_paths(output) do
    for message <- messages(output, "build-script-executed"),
        path <- message["linked_paths"],
        do: String.replace(path, ~r/^\w+=/, "")
  end

  defp diagnostics(output, workspace),
    do: Diagnostics.from_rustc(messages(output, "compiler-message"), workspace.root)

  defp messages(output, reason) do
    for json <- output.messages,
        Cargo.field(json, "reason") == reason,
        {:ok, message} <- [JSON.decode(json)],
        do: message
  end

  # `--target-dir` is not among the flags, because `cargo clean` refuses a directory that Cargo has
  # not created. It accepts the same one from the environment.
  defp command(service) do
    flags =
      flags(service, ~w(--config --manifest-path -Z)) ++
        Enum.filter(service.cargo_args, &(&1 =~ ~r/\A(--frozen|--locked|--offline|-Z.+)\z/))

    %{subject: "#{service.name}", directory: service.path, env: [], flags: flags}
  end

  # A release build would return a wrapped integer where tests see a panic. A manifest's table for
  # all dependencies would take precedence over the profile. A table for one package still does.
  # Cargo resets `strip` in each table, and macOS 27 can refuse a stripped procedural macro.
  defp overflow_checks(service) do
    ~w(overflow-checks=true package."*".overflow-checks=true package."*".strip=false)
    |> Enum.flat_map(&["--config", "profile.#{service.profile}.#{&1}"])
  end

  # Returns these flags of `:cargo_args`, each followed by its value.
  defp flags(service, names) do
    service.cargo_args
    |> Enum.flat_map(&if(&1 =~ ~r/^--/, do: String.split(&1, "=", parts: 2), else: [&1]))
    |> Enum.chunk_every(2, 1, :discard)
    |> Enum.filter(&(hd(&1) in names))
    |> Enum.concat()
  end
end
