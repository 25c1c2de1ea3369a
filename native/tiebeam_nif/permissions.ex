defmodule Mix.Tasks.Compile.TiebeamNif.Permissions do
  @moduledoc false
  # Detects a read-only file system, or a project of another user. Cargo needs to write even if it
  # has nothing to build.

  @doc "Returns whether Cargo can build in this directory, and Mix can install the result."
  def can_build?(directory) do
    home = System.get_env("CARGO_HOME") || Path.join(System.user_home() || "/", ".cargo")
    Enum.all?([directory, home, Mix.Project.app_path()], &writable?/1)
  end

  @doc "Returns whether this user can write to a directory, or create it."
  def writable?(directory) do
    case File.stat(directory) do
      {:ok, stat} ->
        stat.access == :read_write

      {:error, :enoent} ->
        directory != Path.dirname(directory) and writable?(Path.dirname(directory))

      {:error, _reason} ->
        false
    end
  end
end
