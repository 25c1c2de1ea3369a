defmodule Support.Outside do
  @moduledoc "Runs commands like a user: in a separate folder, and without the variables of the test environment."

  @doc """
  Runs a command in `folder`. Returns its output and its status. A variable with the value `nil` is not set.

  With the option `:programs`, a folder, the command finds the programs of that folder first.
  """
  def run(command, folder, opts \\ []) do
    path = Enum.join(List.wrap(opts[:programs]) ++ [System.get_env("PATH")], ":")

    clean =
      for {name, _} <- System.get_env(), name =~ ~r/^(TIEBEAM|MIX_|ELIXIR_ERL)/, do: {name, nil}

    # The servers of a test are on the loopback interface.
    env = clean ++ [{"PATH", path}, {"no_proxy", "127.0.0.1"}] ++ (opts[:env] || [])
    [program | arguments] = String.split(command)
    # `System.cmd/3` would search the PATH of this VM.
    program = to_string(:os.find_executable(to_charlist(program), to_charlist(path)) || program)
    System.cmd(program, arguments, cd: folder, env: env, stderr_to_stdout: true)
  end

  @doc "Runs a command that must succeed, and returns its output."
  def run!(command, folder, opts \\ []) do
    {output, status} = run(command, folder, opts)
    ExUnit.Assertions.assert(status == 0, "#{command} ended with #{status}:\n#{output}")
    output
  end

  @doc "Creates a folder with programs called cargo and rustc that only print this version, and build nothing."
  def rust(folder, version) do
    for name <- ["cargo", "rustc"] do
      program(
        folder,
        name,
        ~s([ "$1" = --version ] && echo "#{name} #{version}" && exit\necho "#{name} was asked" >&2\nexit 1)
      )
    end

    folder
  end

  @doc "Creates a program, which is a shell script, in a folder."
  def program(folder, name, script) do
    File.mkdir_p!(folder)
    program = Path.join(folder, name)
    File.write!(program, "#!/bin/sh\n#{script}\n")
    File.chmod!(program, 0o755)
  end

  @doc "Copies a native library to a folder, under the name that it has in a release for this machine."
  def publish(folder, library) do
    %{target: target} = Mix.Tasks.Compile.TiebeamNif.Prebuilt.system()

    file =
      Path.join(folder, "tiebeam_nif-#{Mix.Project.config()[:version]}-nif-2.16-#{target}.so")

    File.cp_r!(library, file)
    file
  end

  @doc "Creates the files of the Hex package, whose libraries are served at this address."
  def lay_out(folder, address, libraries) do
    script = "mix run --no-compile --no-start bin/release.d/package.exs"
    run!(Enum.join([script, folder, address | libraries], " "), File.cwd!())
  end

  @doc """
  Creates a git repository with the present files of this checkout, and returns its address.

  The same files always give the same commit, so that cargo reuses its earlier builds. These tests are left out, so that a change of
  them needs no new build.
  """
  def repository do
    folder = Path.expand("_build/test/repository")
    File.rm_rf!(folder)

    listed = run!("git ls-files --cached --others --exclude-standard -- :!test", File.cwd!())
    files = String.split(listed, "\n", trim: true)

    for file <- files, File.exists?(file) do
      File.mkdir_p!(Path.dirname(Path.join(folder, file)))
      File.cp_r!(file, Path.join(folder, file))
    end

    run!("git init --quiet", folder)
    run!("git add --all", folder)

    time =
      for name <- ["GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"], do: {name, "2000-01-01T00:00:00Z"}

    author = "-c user.name=tiebeam -c user.email=tiebeam@localhost -c commit.gpgsign=false"
    run!("git #{author} commit --quiet --message=all", folder, env: time)
    "file://" <> folder
  end
end
