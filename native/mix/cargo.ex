defmodule Mix.Tiebeam.Cargo do
  @moduledoc false
  # Builds a service or the NIF from the current sources, or fails.
  #
  # Cargo's settings can put an artifact anywhere, so every path comes from its messages. If it
  # reuses an artifact that `Cache` does not vouch for, that package is cleaned and built again.

  alias Mix.Tiebeam.{Cache, Files, Runner, Snapshot, Target}

  # The first clean suffices, unless another Mix process builds the package at the same time.
  @max_cleans 2

  @profile_directories %{"dev" => "debug", "test" => "debug", "bench" => "release"}

  @typedoc """
  `:flags` are for every command, and `:arguments` only for `cargo build`. `:outputs` are the target
  and build directories. `:product` matches the file to build. The `:announcement` precedes Cargo's
  progress, of which a cached build has none.
  """
  @type job :: %{
          subject: String.t(),
          directory: Path.t(),
          env: [{atom, String.t() | false}],
          profile: String.t(),
          flags: [String.t()],
          arguments: [String.t()],
          outputs: [Path.t()],
          product: Regex.t(),
          announcement: String.t() | nil
        }

  @typedoc """
  `:product` is the artifact with the `:bytes`, and `:sources` are the files that it was built
  from. `:messages` are Cargo's other lines of JSON.
  """
  @type output :: %{
          artifacts: [map],
          product: map | nil,
          sources: [Path.t()],
          messages: [String.t()]
        }

  @doc "Runs a command. Returns its standard output, or after a failure all of its output."
  @spec run(map, [String.t()]) :: {:ok | :error, String.t()}
  def run(job, arguments) do
    {status, lines} =
      Runner.reduce(job, arguments, [], fn
        {:progress, line}, lines ->
          Mix.shell().info(line)
          lines

        event, lines ->
          [event | lines]
      end)

    text = for {stream, line} <- Enum.reverse(lines), status != 0 or stream == :stdout, do: line
    {if(status == 0, do: :ok, else: :error), Enum.join(text, "\n")}
  end

  @doc "Returns the JSON that describes the workspace, without what a wrapper has printed."
  @spec metadata(map) :: {:ok | :error, String.t()}
  def metadata(job) do
    with {:ok, text} <- run(job, ~w(metadata --no-deps --format-version 1) ++ job.flags) do
      case Regex.run(~r/\{"packages":.*/, text) do
        [json] -> {:ok, json}
        nil -> {:error, "invalid output of `cargo metadata`: #{text}"}
      end
    end
  end

  @doc "Returns the first string under a key. There is no JSON parser before the NIF is built."
  @spec field(String.t(), String.t()) :: String.t() | nil
  def field(json, key) do
    with [_, text] <- Regex.run(~r/"#{key}":\[?"((?:[^"\\]+|\\.)*+)"/, json),
         do: Macro.unescape_string(text)
  end

  @doc "Builds the job's product, and shows Cargo's progress."
  @spec build(job) :: {:ok, output} | {:error, String.t(), output}
  def build(job), do: build(job, [])

  defp build(job, cleaned) do
    {status, state} = compile(job)

    output = %{
      artifacts: state.artifacts,
      product: nil,
      sources: [],
      messages: Enum.reverse(state.messages)
    }

    cond do
      state.stale != [] ->
        stale = state.stale |> Enum.reverse() |> Enum.uniq_by(&{&1.package, &1.target})

        case clean_stale(job, stale, cleaned) do
          :ok -> build(state.job, stale ++ cleaned)
          {:error, reason} -> {:error, reason, %{output | messages: []}}
        end

      status != 0 ->
        lines = ["cargo exited with status #{status}" | Enum.reverse(state.error)]
        {:error, Enum.join(lines, "\n"), output}

      true ->
        finish(job, output)
    end
  end

  @doc "Removes the artifacts of packages. `cargo clean` needs the `target` of their build."
  @spec clean(job, [String.t()], String.t() | nil) :: :ok | {:error, String.t()}
  def clean(job, packages, target) do
    arguments =
      ["clean", "--profile", job.profile | job.flags] ++
        if(target, do: ["--target", target], else: []) ++
        Enum.flat_map(packages, &["--package", &1])

    case run(job, arguments) do
      {:ok, _text} -> :ok
      {:error, text} -> {:error, "cargo clean failed: #{text}"}
    end
  end

  defp clean_stale(_job, [], _cleaned), do: :ok

  defp clean_stale(job, [artifact | rest], cleaned) do
    if Enum.count(cleaned, &(&1.file == artifact.file)) < @max_cleans do
      Mix.shell().info("Rebuilding #{artifact.name}: #{artifact.reason}")

      with :ok <- clean(job, [artifact.package], artifact.target),
           do: clean_stale(job, rest, cleaned)
    else
      {:error,
       "cargo clean did not remove the outdated #{artifact.file}; " <>
         "delete #{Enum.join(job.outputs, " and ")}"}
    end
  end

  # These settings come last, so they override the user's. A build on stale artifacts is wasted.
  defp compile(job) do
    color = if IO.ANSI.enabled?(), do: "always", else: "never"

    settings = [
      ~s(term.color="#{color}"),
      ~s(term.progress.when="never"),
      ~s(build.dep-info-basedir="/")
    ]

    arguments =
      ["build", "--profile", job.profile | job.arguments] ++
        Enum.flat_map(settings, &["--config", &1])

    state = %{job: job, artifacts: [], stale: [], messages: [], error: []}
    Runner.reduce(job, arguments, state, &handle_line/2, &(&1.stale != []))
  end

  defp handle_line({:stdout, line}, state) do
    # A wrapper's last line may be incomplete.
    case Regex.run(~r/\{"reason":"([\w-]+)".*/, line) do
      [json, "compiler-artifact"] -> put_artifact(state, artifact(state.job, json))
      [json, _reason] -> %{state | messages: [json | state.messages]}
      nil -> handle_line({:stderr, line}, state)
    end
  end

  defp handle_line({:progress, line}, state), do: show(state, line)

  # Even if it has nothing to do, Cargo repeats old warnings, and prints "Finished".
  defp handle_line({:stderr, line}, state) do
    text = String.replace(line, ~r/\e\[[\d;]*m/, "")

    cond do
      text =~ ~r/^ +Finished / -> state
      state.error != [] or text =~ ~r/^error\b/ -> %{state | error: [text | state.error]}
      text =~ ~r/^warning\b/ -> show(put_in(state.job.announcement, nil), line)
      true -> show(state, line)
    end
  end

  defp show(state, line) do
    if state.job.announcement, do: Mix.shell().info(state.job.announcement)
    Mix.shell().info(line)
    put_in(state.job.announcement, nil)
  end

  defp artifact(job, json) do
    file = Path.expand(field(json, "executable") || field(json, "filenames"))
    package = field(json, "package_id")
    directory = Path.expand(Path.dirname(field(json, "manifest_path") || file))

    %{
      # Read it immediately: another Mix process may be waiting to replace it.
      bytes: if(Path.basename(file) =~ job.product, do: File.read!(file)),
      file: file,
      fresh?: json =~ ~s("fresh":true),
      script?: json =~ ~s("kind":["custom-build"]),
      local?: match?("path+" <> _url, package),
      package: package,
      name: Path.basename(directory),
      directory: directory,
      root_module: field(json, "src_path"),
      target: target(job, file)
    }
  end

  # A target's artifacts are in a directory of its name, above that of the profile.
  defp target(job, file) do
    profile = Map.get(@profile_directories, job.profile, job.profile)

    job.outputs
    |> Enum.filter(&Files.inside?(file, &1))
    |> Enum.max(fn -> file end)
    |> then(&Path.split(Files.relative(file, &1)))
    |> case do
      [target, ^profile, _name | _rest] when target != profile -> target
      _host -> nil
    end
  end

  defp put_artifact(state, artifact) do
    state = %{state | artifacts: [artifact | state.artifacts]}

    case artifact.local? and Cache.check(artifact, excluded(state.job)) do
      {:stale, reason} -> %{state | stale: [Map.put(artifact, :reason, reason) | state.stale]}
      _current -> state
    end
  end

  defp finish(job, output) do
    local = Enum.filter(output.artifacts, & &1.local?)

    with {:ok, product} <- product(Enum.filter(output.artifacts, & &1.bytes)) do
      files = Enum.flat_map(dep_info(product, local), &Snapshot.tree(&1, excluded(job)))
      Cache.save(local, product, files, excluded(job))
      scripts = for %{script?: true} = script <- local, do: script.directory
      sources = files ++ Enum.flat_map(scripts, &Snapshot.tree(&1, excluded(job)))
      {:ok, %{output | product: product, sources: sources}}
    else
      {:error, reason} -> {:error, reason, output}
    end
  end

  defp product([]),
    do:
      {:error, "cargo produced nothing to install; a library needs RUSTFLAGS without crt-static"}

  defp product([product]), do: {:ok, product}

  # `build.target` may be a list.
  defp product(products) do
    if product = Enum.find(products, &(&1.target == Target.system().target)),
      do: {:ok, product},
      else: {:error, "cargo built for several other platforms; set CARGO_BUILD_TARGET to one"}
  end

  # Cargo lists the sources of all path packages in a Makefile rule beside the product.
  defp dep_info(product, artifacts) do
    with {:ok, rule} <- File.read(Path.rootname(product.file) <> ".d"),
         [_target, files] <- String.split(rule, ": ", parts: 2) do
      for file <- String.split(files, ~r/(?<!\\) |\r?\n/, trim: true),
          do: file |> String.replace("\\ ", " ") |> Path.expand("/")
    else
      _none -> Enum.map(artifacts, & &1.directory)
    end
  end

  # Generated files are no sources, but the project itself may be inside a target directory.
  defp excluded(job), do: Enum.reject(job.outputs, &Files.inside?(job.directory, &1))
end
