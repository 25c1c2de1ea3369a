defmodule Mix.Tiebeam.Crate do
  @moduledoc false
  # Runs Cargo for a service's crate, and parses its output.

  alias Mix.Tiebeam.{Build, Diagnostics, Files, Project, Target}
  alias Tiebeam.Command.Level
  alias Tiebeam.Discovery.JSON

  @external_resource Path.expand("../../../native/mix/watchdog.sh", __DIR__)
  @watchdog File.read!(hd(@external_resource))

  # Cargo prints nothing while it compiles a large crate. Progress is shown after this many
  # milliseconds of silence.
  @silence 10_000

  @profile_directories %{"dev" => "debug", "test" => "debug", "bench" => "release"}

  @typedoc """
  `:private` is the workspace's own directory within the target directory. `:own_packages` are the
  packages that have an executable of the service's name.
  """
  @type workspace :: %{
          root: Path.t(),
          target: Path.t(),
          private: Path.t(),
          own_packages: [String.t()]
        }

  @typedoc """
  `:packages` maps the directories of path packages to their names. `:target` is the platform that
  Cargo was given, which its configuration may have selected.
  """
  @type output :: %{
          executable: Path.t() | nil,
          bytes: binary | nil,
          packages: %{Path.t() => String.t()},
          target: String.t() | nil,
          link_paths: [Path.t()],
          diagnostics: [Diagnostics.t()]
        }

  @doc """
  Returns the crate's workspace root and target directory. Unless the user has configured the
  latter, it is the project's.
  """
  @spec workspace(Build.service()) ::
          {:ok, workspace} | {:unavailable, String.t()} | {:error, [Diagnostics.t()]}
  def workspace(service) do
    arguments = ~w(metadata --no-deps --format-version 1) ++ flags(service, ["--config"])

    with {text, 0} <- run(service, arguments),
         [json] <- Regex.run(~r/^\{.*/m, text),
         {:ok, %{"workspace_root" => root, "target_directory" => target} = metadata} <-
           JSON.decode(json) do
      default? = target == Path.join(root, "target") and System.get_env("CARGO_TARGET_DIR") == nil
      target = if default?, do: Project.target_dir(), else: target
      target = Path.expand(List.last(flags(service, ["--target-dir"]), target), service.path)
      id = "#{Mix.Project.config()[:app]}-#{:erlang.phash2(Files.relative(root, File.cwd!()))}"
      private = Path.join([target, ".tiebeam", id])
      own = own_packages(metadata, "#{service.name}")
      {:ok, %{root: root, target: target, private: private, own_packages: own}}
    else
      # A version manager's shim is in PATH even if no toolchain is installed.
      {text, _status} when is_binary(text) ->
        if match?({_version, 0}, run(service, ["--version"])),
          do: {:error, [Diagnostics.failure(service, text)]},
          else: {:unavailable, text}

      _invalid ->
        {:unavailable, "invalid output of `cargo metadata`"}
    end
  end

  defp own_packages(metadata, executable) do
    for package <- List.wrap(metadata["packages"]),
        %{"name" => ^executable, "kind" => ["bin"]} <- package["targets"],
        do: package["name"]
  end

  @doc """
  Removes a package's artifacts. Returns `false` on failure, as for an unused package. `built_for`
  is the target of their build: `cargo clean` ignores that of the environment and configuration.
  """
  @spec clean(Build.service(), workspace, String.t(), String.t() | nil) :: boolean
  def clean(service, workspace, package, built_for) do
    target = service.target || built_for
    given = flags(service, ["--target"])

    flags =
      if(given == [] and target != nil, do: ["--target", target], else: given) ++
        flags(service, ~w(--config --target-dir)) ++
        Enum.filter(service.cargo_args, &(&1 in ~w(--frozen --locked --offline)))

    arguments = ~w(clean --package #{package} --profile #{service.profile}) ++ flags
    match?({_text, 0}, run(service, arguments, env(workspace)))
  end

  @doc """
  Builds the executable and shows Cargo's progress. The caller prints the diagnostics. An error
  has the packages that were built before it.
  """
  @spec build(Build.service(), workspace) :: {:ok | :error, output}
  def build(service, workspace) do
    color = if IO.ANSI.enabled?(), do: "always", else: "never"

    arguments =
      ~w(build --bin #{service.name} --profile #{service.profile} --color #{color}) ++
        ~w(--message-format json-diagnostic-rendered-ansi) ++
        overflow_checks(service, workspace) ++ service.cargo_args

    empty = %{
      executable: nil,
      bytes: nil,
      packages: %{},
      link_paths: [],
      files: [],
      messages: [],
      error: []
    }

    {status, output} = reduce_lines(service, arguments, env(workspace), empty, &handle_line/2)
    diagnostics = Diagnostics.from_rustc(Enum.reverse(output.messages), workspace.root)

    result =
      output
      |> Map.drop([:files, :messages, :error])
      |> Map.merge(%{diagnostics: diagnostics, target: target(service, workspace, output.files)})

    cond do
      status == 0 and output.executable != nil ->
        {:ok, result}

      Enum.any?(diagnostics, &(&1.severity == :error)) ->
        {:error, result}

      true ->
        lines = ["cargo exited with status #{status}" | Enum.reverse(output.error)]
        failure = Diagnostics.failure(service, Enum.join(lines, "\n"))
        {:error, %{result | diagnostics: diagnostics ++ [failure]}}
    end
  end

  # A release build would return a wrapped integer where tests see a panic. Dependencies keep the
  # settings that their authors have tested and measured.
  defp overflow_checks(service, workspace) do
    Enum.flat_map(workspace.own_packages, fn package ->
      ["--config", ~s(profile.#{service.profile}.package."#{package}".overflow-checks=true)]
    end)
  end

  # A target's artifacts are in a directory of its name, above that of the profile.
  defp target(service, workspace, files) do
    profile = Map.get(@profile_directories, "#{service.profile}", "#{service.profile}")

    Enum.find_value(files, fn file ->
      case Path.split(Path.relative_to(file, workspace.target)) do
        [target, ^profile, _name | _rest] when target not in ["/", profile] -> target
        _host -> nil
      end
    end)
  end

  # Cargo tells the members of a workspace apart by their relative paths, so in a shared target
  # directory it would mistake one workspace's crate for another's of the same name. It does keep
  # them apart by the path of their compiler wrapper, and still shares their dependencies.
  defp env(workspace) do
    wrapper = Path.join(workspace.private, "wrapper")
    Files.install(wrapper, ~s(#!/bin/sh\nexec ${TIEBEAM_WRAPPER:+"$TIEBEAM_WRAPPER"} "$@"\n))

    variables = [
      CARGO_TARGET_DIR: workspace.target,
      RUSTC_WORKSPACE_WRAPPER: wrapper,
      TIEBEAM_WRAPPER: System.get_env("RUSTC_WORKSPACE_WRAPPER", "")
    ]

    for({name, value} <- variables, do: {to_charlist(name), to_charlist(value)}) ++
      Target.cargo_env()
  end

  defp run(service, arguments, env \\ []) do
    cond do
      match?({:win32, _name}, :os.type()) ->
        {"Rust services need Linux or macOS; on Windows, use WSL", 127}

      System.find_executable("cargo") == nil ->
        {"cargo is not in PATH; install Rust from https://rustup.rs", 127}

      true ->
        {status, text} = reduce_lines(service, arguments, env, "", &(&2 <> &1 <> "\n"))
        {text, status}
    end
  end

  # Runs Cargo, which is stopped with its subprocesses if the caller or the VM exits.
  defp reduce_lines(service, arguments, env, initial, reducer) do
    watchdog = Port.open({:spawn_executable, "/bin/sh"}, [:out, args: ["-c", @watchdog]])

    try do
      options = [line: 65_536, cd: service.path, args: arguments, env: env]
      cargo = {:spawn_executable, System.find_executable("cargo")}
      port = Port.open(cargo, [:binary, :exit_status, :stderr_to_stdout | options])
      with {:os_pid, pid} <- Port.info(port, :os_pid), do: Port.command(watchdog, "#{pid}\n")
      result = read_lines(port, progress(service), "", initial, reducer)
      Port.command(watchdog, "done\n")
      result
    after
      Port.close(watchdog)
    end
  end

  # Returns these flags of `:cargo_args`, each followed by its value.
  defp flags(service, names) do
    service.cargo_args
    |> Enum.flat_map(&if(&1 =~ ~r/^--/, do: String.split(&1, "=", parts: 2), else: [&1]))
    |> Enum.chunk_every(2, 1, :discard)
    |> Enum.filter(&(hd(&1) in names))
    |> Enum.concat()
  end

  defp read_lines(port, progress, partial, result, reducer) do
    receive do
      {^port, {:data, {:noeol, part}}} ->
        read_lines(port, progress, partial <> part, result, reducer)

      {^port, {:data, {:eol, rest}}} ->
        read_lines(port, progress, "", reducer.(partial <> rest, result), reducer)

      {^port, {:exit_status, status}} ->
        {status, result}
    after
      @silence ->
        progress.()
        read_lines(port, progress, partial, result, reducer)
    end
  end

  defp progress(%{name: name}) do
    started = System.monotonic_time(:second)

    fn ->
      Mix.shell().info("    Building #{name} (#{System.monotonic_time(:second) - started} s)")
    end
  end

  defp handle_line(~s({"reason":) <> _ = line, output) do
    case JSON.decode(line) do
      {:ok, message} -> handle_message(message["reason"], message, output)
      {:error, _reason} -> show(line, output)
    end
  end

  defp handle_line(line, output) do
    text = Level.strip_colors(line)

    cond do
      output.error != [] or text =~ ~r/^error\b/ -> %{output | error: [text | output.error]}
      # Cargo prints "Finished" even if it had nothing to do.
      text =~ ~r/^ +Finished / -> output
      true -> show(line, output)
    end
  end

  defp show(line, output) do
    Mix.shell().info(line)
    output
  end

  defp handle_message("compiler-artifact", %{"package_id" => "path+" <> id} = message, output) do
    directory = Path.dirname(message["manifest_path"])
    # The ID omits a name that equals the directory's.
    [name] = Regex.run(~r/(?<=#)[^#@]+(?=@)/, id) || [Path.basename(directory)]
    output = put_in(output.packages[directory], name)
    output = %{output | files: List.wrap(message["filenames"]) ++ output.files}

    # Read it immediately: a build with other features, which may be waiting for Cargo's lock,
    # replaces this file.
    if path = message["executable"],
      do: %{output | executable: path, bytes: File.read!(path)},
      else: output
  end

  defp handle_message("build-script-executed", message, output) do
    paths = Enum.map(message["linked_paths"], &String.replace(&1, ~r/^\w+=/, ""))
    %{output | link_paths: output.link_paths ++ paths}
  end

  defp handle_message("compiler-message", message, output),
    do: %{output | messages: [message | output.messages]}

  defp handle_message(_reason, _message, output), do: output
end
