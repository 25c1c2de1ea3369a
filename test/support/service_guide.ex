defmodule Support.ServiceGuide do
  @moduledoc "The code blocks of the guide \"Rust services\", and of the references that it names."

  @doc "Returns all blocks."
  def blocks do
    {:docs_v1, _, _, _, %{"en" => library}, _, _} = Code.fetch_docs(Mix.Tasks.Tiebeam.Checksum)
    {:docs_v1, _, _, _, _, _, items} = Code.fetch_docs(Tiebeam.RustService)
    {_item, _, _, %{"en" => monitor}, _} = List.keyfind(items, {:function, :monitor, 1}, 0)
    text = File.read!("docs/services.md") <> library <> monitor

    for [_, language, block] <- Regex.scan(~r/^```(\S+)\n(.*?)^```$/ms, text),
        language != "yaml",
        do: block
  end

  @doc "Returns the only block that contains `text`."
  def block(text) do
    [block] = Enum.filter(blocks(), &String.contains?(&1, text))
    block
  end

  @doc "Returns the blocks that begin with the path of their file, by that path."
  def files do
    for block <- blocks(),
        [_, path] <- [Regex.run(~r{\A(?://|#) (\S+/\S+)\n}, block)],
        into: %{},
        do: {path, block}
  end
end
