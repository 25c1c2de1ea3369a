defmodule Mix.Tiebeam.Permissions do
  @moduledoc false
  # Detects a read-only file system, or a project of another user. Cargo needs to write even if it
  # has nothing to build.

  @doc """
  Returns whether Cargo can build in these directories, and Mix can install the result. Cargo's
  home may be read-only, unless a crate is missing there.
  """
  def can_build?(directories), do: Enum.all?([Mix.Project.app_path() | directories], &writable?/1)

  @doc "Returns whether an error of Cargo is `EPERM`, `EACCES` or `EROFS`."
  def denied?(text), do: text =~ ~r/\(os error (1|13|30)\)/

  @doc "Warns that a build stays in use although its variables or the toolchain may have changed."
  def warn_kept(subject) do
    Mix.shell().error(
      "tiebeam: keeping the last build of #{subject}, because cargo cannot write; to rebuild " <>
        "it, make CARGO_HOME and the target directory writable"
    )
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
