defmodule Mix.TiebeamNif.Cargo do
  @moduledoc false
  # Builds the NIF from source.
  #
  # A usable Cargo runs on every compilation, because only it knows about the toolchain and its
  # flags, and the check takes a tenth of a second. The NIF is always optimised, because it runs
  # in production.

  @crate Path.expand("../../tiebeam_nif", __DIR__)
  # Maximum line length that the port delivers in one message.
  @line 65_536
  # Cargo prints nothing while it compiles a large crate. Progress is shown after this many
  # milliseconds of silence.
  @silence 10_000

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

  @doc "Returns the target directory, or `nil` if Cargo does not run."
  def target_directory do
    with cargo when cargo != nil <- System.find_executable("cargo"),
         {text, 0} <- run(cargo, ~w(metadata --no-deps --format-version 1)),
         [_, directory] <- Regex.run(~r/"target_directory":"([^"]+)"/, text) do
      unescape(directory)
    else
      _unavailable -> nil
    end
  end

  @doc """
  Removes the artifacts of these packages. Does nothing unless the NIF depends on them all. Unlike
  a build, this ignores the target in Cargo's environment and configuration.
  """
  def clean(packages, target, env) do
    target = if target, do: ["--target", target], else: []
    arguments = ~w(clean --release) ++ target ++ Enum.flat_map(packages, &["--package", &1])
    env = for {name, value} <- env, do: {to_string(name), to_string(value)}
    {text, status} = run(System.find_executable("cargo"), arguments, env)

    if status != 0 and not (text =~ "did not match any packages"),
      do: Mix.raise("tiebeam: failed to build the NIF (cargo clean failed): #{String.trim(text)}")

    :ok
  end

  @doc """
  Builds the NIF and shows Cargo's progress. The announcement precedes that progress, of which a
  cached build has none.

  Returns the path of the `:library`, its `:bytes`, whether it was `:cached?`, and the IDs of all
  `:packages` in it. `:crates` has the `:file` of each of Tiebeam's other crates, and `:cached?`.
  """
  def build(env \\ [], announcement \\ nil) do
    cargo =
      System.find_executable("cargo") ||
        Mix.raise("tiebeam: cargo not found in PATH. #{remedy()}")

    color = if IO.ANSI.enabled?(), do: "always", else: "never"

    watchdog = open_watchdog()

    port =
      Port.open({:spawn_executable, cargo}, [
        :binary,
        :exit_status,
        :stderr_to_stdout,
        :hide,
        line: @line,
        cd: @crate,
        env: [{~c"CARGO_TERM_COLOR", to_charlist(color)}, {~c"TIEBEAM_NIF_DIGEST", false} | env],
        args: ~w(build --release --message-format json-render-diagnostics)
      ])

    try do
      with {:os_pid, pid} <- Port.info(port, :os_pid), do: notify(watchdog, pid)

      output = %{
        started: System.monotonic_time(:second),
        announcement: announcement,
        library: nil,
        bytes: nil,
        cached?: false,
        packages: [],
        crates: %{},
        error: []
      }

      {status, output} = read_output(port, "", output)
      notify(watchdog, "done")
      check_result!(status, output)
      Map.take(output, [:library, :bytes, :cached?, :packages, :crates])
    after
      if watchdog, do: Port.close(watchdog)
    end
  end

  # Stops Cargo if the caller or the VM exits. Windows has no shell for it.
  defp open_watchdog do
    if match?({:unix, _name}, :os.type()) do
      script = File.read!(Path.expand("../watchdog.sh", __DIR__))
      Port.open({:spawn_executable, "/bin/sh"}, [:out, args: ["-c", script]])
    end
  end

  defp notify(watchdog, line), do: watchdog && Port.command(watchdog, "#{line}\n")

  defp check_result!(0, %{library: nil}) do
    Mix.raise(
      "tiebeam: cargo produced no loadable library; check that RUSTFLAGS does not " <>
        "enable crt-static"
    )
  end

  defp check_result!(0, _output), do: :ok

  defp check_result!(status, output) do
    Mix.raise(
      "tiebeam: failed to build the NIF (cargo exited with status #{status}). If earlier builds " <>
        "come from another system, run `cargo clean` in #{@crate}\n\n" <>
        Enum.join(Enum.reverse(output.error), "\n")
    )
  end

  # Cargo's JSON lines name the built files, whose location depends on its configuration. All
  # other lines are shown to the user, or from the first error on, kept for the exception.
  defp read_output(port, partial, output) do
    receive do
      {^port, {:data, {:noeol, part}}} ->
        read_output(port, partial <> part, output)

      {^port, {:data, {:eol, rest}}} ->
        read_output(port, "", handle_line(partial <> rest, output))

      {^port, {:exit_status, status}} ->
        {status, output}
    after
      @silence ->
        line = "    Building the NIF (#{System.monotonic_time(:second) - output.started} s)"
        read_output(port, partial, show(line, output))
    end
  end

  defp handle_line("{" <> _ = message, output) do
    if message =~ ~s("reason":"compiler-artifact"),
      do: output |> put_package(message) |> put_crate(message) |> put_library(message),
      else: output
  end

  # Even if it has nothing to do, Cargo repeats old warnings, and prints "Finished".
  defp handle_line(line, output) do
    case line |> String.replace(~r/\e\[[\d;]*m/, "") |> String.trim_leading() do
      "Finished" <> _rest -> output
      _text when output.error != [] -> %{output | error: [line | output.error]}
      "error" <> _rest -> %{output | error: [line]}
      "warning" <> _rest -> show(line, %{output | announcement: nil})
      _progress -> show(line, output)
    end
  end

  defp put_package(output, message) do
    id = Regex.run(~r/"package_id":"([^"]+)"/, message, capture: :all_but_first)
    %{output | packages: Enum.uniq(List.wrap(id) ++ output.packages)}
  end

  defp put_crate(output, message) do
    case Regex.run(~r/"filenames":\["([^"]+lib(tiebeam_\w+)-\w+\.rlib)"/, message) do
      [_, file, name] ->
        put_in(output.crates[name], %{file: unescape(file), cached?: cached?(message)})

      nil ->
        output
    end
  end

  defp cached?(message), do: message =~ ~s("fresh":true)

  # Reads the file immediately, because another Mix process may be waiting to clean it.
  defp put_library(output, message) do
    with true <- message =~ ~s("crate_types":["cdylib"]),
         [_, file] <- Regex.run(~r/"filenames":\["([^"]+)"/, message) do
      file = unescape(file)
      %{output | library: file, bytes: File.read!(file), cached?: cached?(message)}
    else
      _ -> output
    end
  end

  defp unescape(path), do: String.replace(path, "\\\\", "\\")

  defp run(program, arguments, env \\ []),
    do: System.cmd(program, arguments, cd: @crate, env: env, stderr_to_stdout: true)

  defp show(line, output) do
    if output.announcement, do: Mix.shell().info(output.announcement)
    Mix.shell().info(line)
    %{output | announcement: nil}
  end

  defp version(program) do
    if path = System.find_executable(program) do
      {text, status} = run(path, ["--version"])

      case status == 0 && Regex.run(~r/\d+\.\d+\.\d+/, text) do
        [version] -> {:ok, version}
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
