defmodule Mix.Tiebeam.OwnCrates do
  @moduledoc false
  # Finds the user's own crates in a service: its package, and the dependencies that are not from
  # crates.io. Only local manifests are read, so nothing is resolved or downloaded.

  alias Mix.Tiebeam.Cargo
  alias Tiebeam.Discovery.JSON

  @tiebeam ~w(tiebeam_core tiebeam_macros tiebeam_node tiebeam_store tiebeam_wire)

  @doc """
  Returns the package names, given the workspace's metadata and the command that returned it.
  """
  @spec names(metadata :: map, executable :: String.t(), command :: map) :: [String.t()]
  def names(metadata, executable, command) do
    roots =
      for package <- List.wrap(metadata["packages"]),
          %{"name" => ^executable, "kind" => ["bin"]} <- package["targets"],
          do: %{"name" => package["name"], "path" => Path.dirname(package["manifest_path"])}

    roots |> walk(by_path(metadata), %{}, command) |> Map.values() |> Enum.sort() |> Enum.dedup()
  end

  defp walk([], _known, found, _command), do: found

  defp walk([%{"name" => name} = crate | rest], known, found, command) do
    path = crate["path"]

    cond do
      path == nil ->
        walk(rest, known, Map.put(found, {:remote, name}, name), command)

      is_map_key(found, path) ->
        walk(rest, known, found, command)

      true ->
        known = if is_map_key(known, path), do: known, else: Map.merge(read(path, command), known)
        own = Enum.filter(Map.get(known, path, []), &own?/1)
        walk(own ++ rest, known, Map.put(found, path, name), command)
    end
  end

  # Development and build dependencies are not in the executable.
  defp own?(%{"name" => name} = dependency) do
    dependency["kind"] == nil and name not in @tiebeam and
      (dependency["path"] != nil or dependency["registry"] != nil or
         String.starts_with?(dependency["source"] || "", "git+"))
  end

  defp by_path(metadata) do
    for package <- List.wrap(metadata["packages"]),
        into: %{},
        do: {Path.dirname(package["manifest_path"]), List.wrap(package["dependencies"])}
  end

  # A crate outside the workspace. If its manifest is invalid, the build reports that.
  defp read(path, command) do
    flags = ["--manifest-path", Path.join(path, "Cargo.toml") | without_manifest(command.flags)]

    with {:ok, json} <- Cargo.metadata(%{command | flags: flags}),
         {:ok, metadata} <- JSON.decode(json) do
      by_path(metadata)
    else
      _error -> %{}
    end
  end

  defp without_manifest(["--manifest-path", _path | flags]), do: without_manifest(flags)
  defp without_manifest([flag | flags]), do: [flag | without_manifest(flags)]
  defp without_manifest([]), do: []
end
