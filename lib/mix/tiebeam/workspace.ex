defmodule Mix.Tiebeam.Workspace do
  @moduledoc false
  # Finds the Cargo workspace of a crate, and edits its lists of paths. Cargo cannot do either
  # while a dependency's path is wrong, and the generator works without Cargo.

  alias Mix.Tiebeam.Files

  @doc "Returns the root of the nearest workspace that contains a directory."
  @spec root(Path.t()) :: Path.t() | nil
  def root(crate) do
    Enum.find(Files.ancestors(crate), fn directory ->
      case File.read(Path.join(directory, "Cargo.toml")) do
        {:ok, source} ->
          path = Files.relative(crate, directory)

          source =~ ~r/^\s*\[workspace[\].]/m and
            (path in entries(source, "members") or not excludes?(source, path))

        {:error, _reason} ->
          false
      end
    end)
  end

  @doc "Adds a relative path to the `members` in a manifest's source, unless a pattern matches it."
  @spec add_member(String.t(), Path.t()) :: {:ok, String.t()} | :error
  def add_member(source, path) do
    if Enum.any?(entries(source, "members"), &matches?(&1, path)),
      do: {:ok, source},
      else: add(source, "members", path)
  end

  @doc "Adds a relative path to the `exclude` list in a manifest's source."
  @spec exclude(String.t(), Path.t()) :: {:ok, String.t()} | :error
  def exclude(source, path),
    do: if(excludes?(source, path), do: {:ok, source}, else: add(source, "exclude", path))

  defp excludes?(source, path),
    do: Enum.any?(entries(source, "exclude"), &Files.inside?(path, &1))

  defp matches?(glob, path) do
    pattern = glob |> Regex.escape() |> String.replace("\\*", "[^/]*")
    Regex.match?(~r/\A#{pattern}\z/, path)
  end

  defp entries(source, key) do
    with {_head, table, _tail} <- split(source),
         [_, list] <- Regex.run(~r/^\s*#{key}\s*=\s*\[([^\]]*)/m, strip_comments(table)) do
      for [_, entry] <- Regex.scan(~r/["']([^"']+)["']/, list),
          do: entry |> String.replace_prefix("./", "") |> String.trim_trailing("/")
    else
      _none -> []
    end
  end

  defp strip_comments(table), do: String.replace(table, ~r/#.*/, "")

  defp add(source, key, path) do
    with {head, table, tail} <- split(source) do
      opening = ~r/^([ \t]*#{key}\s*=\s*\[)(\s*)(\]?)/m

      table =
        if table =~ opening do
          Regex.replace(opening, table, fn
            _, start, _space, "]" -> ~s(#{start}"#{path}"])
            _, start, "", "" -> ~s(#{start}"#{path}", )
            _, start, space, "" -> ~s(#{start}#{space}"#{path}",#{space})
          end)
        else
          ~s(\n#{key} = ["#{path}"]#{table})
        end

      {:ok, head <> table <> tail}
    end
  end

  # Splits a manifest around the body of its `[workspace]` table.
  defp split(source) do
    case Regex.run(~r/\A(.*?^[ \t]*\[workspace\][^\r\n]*)(.*?)(^[ \t]*\[.*|)\z/ms, source) do
      [_, head, table, tail] -> {head, table, tail}
      nil -> :error
    end
  end
end
