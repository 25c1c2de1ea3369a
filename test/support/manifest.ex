defmodule Support.Manifest do
  @moduledoc """
  Parses Kubernetes manifests into maps. Supports the YAML subset that the manual and the examples
  use: block maps and lists, flow maps and lists on one line, scalars without escapes, and
  full-line comments.
  """

  defp key, do: ~r/\A([\w.\/-]+):(?: +(.+))?\z/

  @doc "Returns the documents in a file."
  def read(path), do: parse(File.read!(path))

  @doc "Returns the documents in a text."
  def parse(yaml) do
    for document <- String.split(yaml, ~r/^---$/m) do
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

  @doc """
  Returns a container's variables, except those from secrets. `fields` has the values of the pod's
  field paths.
  """
  def env(container, fields) do
    Enum.reduce(container["env"], %{}, fn
      %{"name" => name, "value" => value}, env ->
        Map.put(env, name, expand(value, env))

      %{"name" => name, "valueFrom" => %{"fieldRef" => %{"fieldPath" => path}}}, env ->
        Map.put(env, name, Map.fetch!(fields, path))

      %{"valueFrom" => %{"secretKeyRef" => _key}}, env ->
        env
    end)
  end

  @doc "Replaces each `$(NAME)` with that variable."
  def expand(text, env),
    do: Regex.replace(~r/\$\((\w+)\)/, text, fn _, name -> Map.fetch!(env, name) end)

  defp step(position, list) when is_integer(position), do: Enum.fetch!(list, position)
  defp step(key, map), do: Map.fetch!(map, key)

  defp value([{_indent, "- " <> _rest} | _] = lines) do
    for [{indent, "- " <> rest} | nested] <- blocks(lines),
        do: value([{indent + 2, rest} | nested])
  end

  defp value([{_indent, text} | _] = lines) do
    if text =~ key(), do: Map.new(blocks(lines), &member/1), else: inline(text)
  end

  defp member([{_indent, text} | nested]) do
    case Regex.run(key(), text) do
      [_, key, text] -> {key, inline(text)}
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

  defp inline(<<bracket, _::binary>> = text) when bracket in [?{, ?[] do
    {value, []} =
      ~r/"[^"]*"|[{}\[\]]|[^\s{}\[\],]+/ |> Regex.scan(text) |> Enum.concat() |> flow()

    value
  end

  defp inline(text), do: scalar(text)

  # Returns the first value, and the remaining tokens.
  defp flow(["{" | tokens]), do: flow_map(tokens, %{})
  defp flow(["[" | tokens]), do: flow_list(tokens, [])
  defp flow([token | tokens]), do: {scalar(token), tokens}

  defp flow_map(["}" | tokens], map), do: {map, tokens}

  defp flow_map([key | tokens], map) do
    {value, tokens} = flow(tokens)
    flow_map(tokens, Map.put(map, String.trim_trailing(key, ":"), value))
  end

  defp flow_list(["]" | tokens], list), do: {Enum.reverse(list), tokens}

  defp flow_list(tokens, list) do
    {value, tokens} = flow(tokens)
    flow_list(tokens, [value | list])
  end

  defp scalar("\"" <> text), do: String.trim_trailing(text, "\"")
  defp scalar("true"), do: true
  defp scalar("false"), do: false

  defp scalar(text),
    do: with({number, ""} <- Integer.parse(text), do: number, else: (_text -> text))
end
