defmodule Mix.Tiebeam.BuildDirectory do
  @moduledoc false
  # Chooses the directory for a workspace's intermediate files.
  #
  # Workspaces share one, so that their dependencies are built once. But Cargo identifies a member
  # by its name and its path within the workspace, so namesakes in two workspaces would replace each
  # other in every build. The first workspace therefore claims its members, and one with a namesake
  # gets a subdirectory. A lost claim costs only time, because `Cache` checks every artifact.

  alias Mix.Tiebeam.Files

  @typedoc "`:claims` are those of the shared directory once the workspace has been built."
  @type t :: %{path: Path.t(), shared: Path.t(), claims: map}

  @doc "Chooses between `shared` and a subdirectory, for the workspace that `metadata` describes."
  @spec choose(Path.t(), map) :: t
  def choose(shared, %{"workspace_root" => root} = metadata) do
    # The ID survives a move of the project. The applications of an umbrella may share the root.
    id = "#{Mix.Project.config()[:app]}-#{:erlang.phash2(Files.relative(root, File.cwd!()))}"
    claims = Files.read_cache(claims_path(shared)) || %{}

    own =
      for package <- List.wrap(metadata["packages"]),
          into: %{},
          do: {{package["name"], Files.relative(package["manifest_path"], root)}, {id, root}}

    taken? =
      Enum.any?(Map.take(claims, Map.keys(own)), fn {_member, {other_id, other_root}} ->
        other_id != id and other_root != root and File.dir?(other_root)
      end)

    if taken?,
      do: %{path: Path.join(shared, ".tiebeam/#{id}"), shared: shared, claims: claims},
      else: %{path: shared, shared: shared, claims: Map.merge(claims, own)}
  end

  @doc "Records the choice. Returns the flags that make Cargo follow it."
  @spec claim(t) :: [String.t()]
  def claim(%{path: shared, shared: shared, claims: claims}) do
    # Cargo marks the directory as a cache only if it creates it.
    unless File.exists?(shared) do
      tag = "Signature: 8a477f597d28d172789f06886806bc55\n"
      Files.write(Path.join(shared, "CACHEDIR.TAG"), tag)
    end

    Files.write_cache(claims_path(shared), claims)
    []
  rescue
    # Cargo reports a directory that it cannot write to.
    File.Error -> []
  end

  def claim(%{path: path}),
    do: ["--config", ~s(build.build-dir="#{String.replace(path, ["\\", "\""], &("\\" <> &1))}")]

  defp claims_path(shared), do: Path.join(shared, ".tiebeam/claims")
end
