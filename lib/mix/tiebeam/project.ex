defmodule Mix.Tiebeam.Project do
  @moduledoc false
  # The place of the current Mix project within the one that the user compiles.

  alias Mix.Tiebeam.Files

  @doc "Returns whether this is a dependency, and not the user's project or part of its umbrella."
  @spec dependency?() :: boolean
  def dependency? do
    # Mix overrides these paths of a dependency with those of the root project.
    {config, own} = {Mix.Project.config(), Mix.Project.get!().project()}

    config[:build_scm] != Mix.SCM.Path or
      not (Path.expand(own[:lockfile] || "mix.lock") == Path.expand(config[:lockfile]) or
             Files.inside?(Mix.Project.build_path(), Path.expand(own[:build_path] || "_build")))
  end

  @doc "Returns the directory of the root project."
  @spec root() :: Path.t()
  def root, do: Path.dirname(Path.expand(Mix.Project.config()[:lockfile]))

  @doc "Returns the Cargo target directory that all services and Mix environments share."
  @spec target_dir() :: Path.t()
  def target_dir do
    build = Mix.Project.build_path()
    Path.join(if(System.get_env("MIX_BUILD_PATH"), do: build, else: Path.dirname(build)), "cargo")
  end
end
