defmodule Support.ServiceGuide do
  @moduledoc "The code blocks of the guide \"Rust services\"."

  @doc "Returns all blocks."
  def blocks do
    page = File.read!("docs/services.md")
    for [_, block] <- Regex.scan(~r/^```\S+\n(.*?)^```$/ms, page), do: block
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
