defmodule Support.UserShell do
  @moduledoc """
  Runs commands as a user would: in a separate directory, without the test environment's
  variables.
  """

  @doc """
  Runs a command in `dir`, and returns its output and exit status. A `nil` variable is unset.

  The `:programs` option prepends a directory to `PATH`.
  """
  def run(command, dir, opts \\ []) do
    path = Enum.join(List.wrap(opts[:programs]) ++ [System.get_env("PATH")], ":")

    # The servers of a test are on the loopback interface, and its downloads are not cached.
    cache = Path.expand("_build/cache#{System.unique_integer([:positive])}", dir)
    own = [{"PATH", path}, {"no_proxy", "127.0.0.1"}, {"XDG_CACHE_HOME", cache}]
    env = clean_env() ++ own ++ (opts[:env] || [])
    [program | arguments] = String.split(command)
    # `System.cmd/3` would search the PATH of this VM.
    program = to_string(:os.find_executable(to_charlist(program), to_charlist(path)) || program)
    release? = File.exists?(Path.expand("../../releases/start_erl.data", program))
    env = if release?, do: release_env() ++ env, else: env
    System.cmd(program, arguments, cd: dir, env: env, stderr_to_stdout: true)
  end

  @doc "Returns an environment that unsets the variables of the test run."
  def clean_env do
    for {name, _} <- System.get_env(), name =~ ~r/^(TIEBEAM|MIX_|ELIXIR_ERL)/, do: {name, nil}
  end

  @doc """
  Returns the variables that a release needs. An OTP from conda-forge finds its own OpenSSL by a
  relative path, which does not exist in a release.
  """
  def release_env do
    libraries = Path.dirname(:code.root_dir())
    bundled? = Path.wildcard("#{libraries}/libcrypto.so*") != []
    if bundled?, do: [{"LD_LIBRARY_PATH", libraries}], else: []
  end

  @doc "Runs a command that must succeed, and returns its output."
  def run!(command, dir, opts \\ []) do
    {output, status} = run(command, dir, opts)
    ExUnit.Assertions.assert(status == 0, "#{command} ended with #{status}:\n#{output}")
    output
  end

  @doc "Creates the application `my_app` in `dir`, with a path dependency on `package`."
  def new_project(dir, package, opts \\ []) do
    run!("mix new my_app --sup", dir, opts)
    project = Path.join(dir, "my_app")
    manifest = Path.join(project, "mix.exs")
    dependency = "{:tiebeam, path: #{inspect(package)}}"

    File.write!(
      manifest,
      Regex.replace(~r/# \{:dep_from_hexpm.*/, File.read!(manifest), dependency)
    )

    project
  end

  @doc "Returns the checkout's Cargo target directory."
  def target_dir, do: Path.expand(System.get_env("CARGO_TARGET_DIR", "target"))

  @doc "Returns the target directory of Mix projects, whose `cargo clean` must spare the checkout's."
  def projects_target_dir, do: Path.join(target_dir(), "projects")

  @doc "Creates cargo and rustc stubs that only print this version."
  def rust(dir, version) do
    for name <- ["cargo", "rustc"] do
      program(
        dir,
        name,
        ~s([ "$1" = --version ] && echo "#{name} #{version}" && exit\necho "#{name} was asked" >&2\nexit 1)
      )
    end

    dir
  end

  @doc "Creates an executable shell script in `dir`."
  def program(dir, name, script) do
    File.mkdir_p!(dir)
    program = Path.join(dir, name)
    File.write!(program, "#!/bin/sh\n#{script}\n")
    File.chmod!(program, 0o755)
  end

  @doc "Compresses a NIF into `dir`, under its release artifact name for this platform."
  def publish(dir, library) do
    %{target: target} = Mix.Tiebeam.Target.system()

    file =
      Path.join(dir, "tiebeam_nif-#{Mix.Project.config()[:version]}-nif-2.16-#{target}.so.gz")

    File.write!(file, :zlib.gzip(File.read!(library)))
    file
  end

  @doc "Lays out the Hex package, with prebuilt NIFs served from `address`."
  def build_package(dir, address, libraries) do
    script = "mix run --no-compile --no-start bin/release.d/package.exs"
    # The checkout's default build may belong to another version of Elixir.
    env = [{"MIX_BUILD_PATH", Support.Scratch.path()}]
    run!(Enum.join([script, dir, address | libraries], " "), File.cwd!(), env: env)
  end

  @doc """
  Creates a git repository from the working tree, and returns its URL.

  The commit is deterministic, so cargo reuses earlier builds. `test/` is excluded, so editing a
  test causes no rebuild.
  """
  def repository do
    dir = Path.expand("_build/test/repository")
    File.rm_rf!(dir)

    listed = run!("git ls-files --cached --others --exclude-standard -- :!test", File.cwd!())
    files = String.split(listed, "\n", trim: true)

    for file <- files, File.exists?(file) do
      File.mkdir_p!(Path.dirname(Path.join(dir, file)))
      File.cp_r!(file, Path.join(dir, file))
    end

    run!("git init --quiet", dir)
    run!("git add --all", dir)

    time =
      for name <- ["GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"], do: {name, "2000-01-01T00:00:00Z"}

    author = "-c user.name=tiebeam -c user.email=tiebeam@localhost -c commit.gpgsign=false"
    run!("git #{author} commit --quiet --message=all", dir, env: time)
    "file://" <> dir
  end
end
