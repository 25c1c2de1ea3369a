defmodule Support.Manifest do
  @moduledoc """
  Parses Kubernetes manifests into maps. Supports the YAML subset that the examples use: block
  maps and lists, plain scalars, and full-line comments.
  """

  defp key, do: ~r/\A([\w.\/-]+):(?: +(.+))?\z/

  @doc "Returns the documents in a file."
  def read(path) do
    for document <- path |> File.read!() |> String.split(~r/^---$/m) do
      lines =
        for line <- String.split(document, "\n"),
            text = String.trim(line),
            text != "",
            text =~ ~r/\A[^#]/ do
          {byte_size(line) - byte_size(String.trim_leading(line)), text}
        end

      value(lines)
    end
  end

  @doc "Returns the value at a path of keys and positions."
  def at(value, path), do: Enum.reduce(path, value, &step/2)

  defp step(position, list) when is_integer(position), do: Enum.fetch!(list, position)
  defp step(key, map), do: Map.fetch!(map, key)

  defp value([{_indent, "- " <> _rest} | _] = lines) do
    for [{indent, "- " <> rest} | nested] <- blocks(lines),
        do: value([{indent + 2, rest} | nested])
  end

  defp value([{_indent, text} | _] = lines) do
    if text =~ key(), do: Map.new(blocks(lines), &member/1), else: scalar(text)
  end

  defp member([{_indent, text} | nested]) do
    case Regex.run(key(), text) do
      [_, key, text] -> {key, scalar(text)}
      [_, key] -> {key, value(nested)}
    end
  end

  # Groups each line at the current indentation with the lines nested under it.
  defp blocks([{indent, _text} | _] = lines) do
    Enum.chunk_while(
      lines,
      [],
      fn
        {^indent, _text} = line, [] -> {:cont, [line]}
        {^indent, _text} = line, block -> {:cont, Enum.reverse(block), [line]}
        line, block -> {:cont, [line | block]}
      end,
      &{:cont, Enum.reverse(&1), []}
    )
  end

  defp scalar("true"), do: true
  defp scalar("false"), do: false

  defp scalar(text),
    do: with({number, ""} <- Integer.parse(text), do: number, else: (_text -> text))
end
