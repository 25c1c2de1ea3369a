defmodule Mix.TiebeamNif.Receipt do
  @moduledoc false
  # Records that a build has a NIF, so that its loss can be told from `tiebeam_nif: false`.
  #
  # Mix runs the compilers of a git dependency only once, and again if its `.app` file is missing.
  # It does load the dependency's `mix.exs` before it looks for that file.

  @receipt ".mix/compile.tiebeam_nif"

  @doc "Records whether the build in `app_path` has this library."
  def update(app_path, library) do
    receipt = Path.join(app_path, @receipt)
    path = Path.relative_to(library, app_path)

    cond do
      not File.exists?(library) ->
        File.rm(receipt)

      # The build may be read-only.
      File.read(receipt) == {:ok, path} ->
        :ok

      true ->
        File.mkdir_p!(Path.dirname(receipt))
        File.write!(receipt, path)
    end
  end

  @doc """
  Makes Mix compile the package in `deps/tiebeam` again, in each environment that has lost its NIF.
  Mix has no build path for it yet, so this assumes the default one.
  """
  def invalidate_incomplete_builds(package) do
    builds = Path.expand("../../_build", package)

    for {:ok, environments} <- [File.ls(builds)],
        environment <- environments,
        app_path = Path.join([builds, environment, "lib/tiebeam"]),
        {:ok, library} <- [File.read(Path.join(app_path, @receipt))],
        not File.exists?(Path.join(app_path, library)),
        do: File.rm(Path.join(app_path, "ebin/tiebeam.app"))
  end
end
