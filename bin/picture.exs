# Renders the demo's output to docs/pictures/demo.svg, for the README:
#
#   mix run --no-start bin/picture.exs
#
# Needs `script` from util-linux, because the demo only prints colours in a terminal.
defmodule Tiebeam.Picture do
  @moduledoc false

  @file_name "docs/pictures/demo.svg"

  # Demo steps shown in the picture.
  @steps ["1", "7", "8"]

  # Line height, character width and margin, in pixels.
  @line 20
  @character 8.5
  @margin 20

  # CSS classes for the demo's ANSI codes.
  @classes %{"1" => "bold", "2" => "dim", "31" => "red", "32" => "green", "36" => "code"}

  @style """
  text { font: 14px ui-monospace, SFMono-Regular, Menlo, Consolas, monospace; fill: #1f2328; white-space: pre }
  rect { fill: #f6f8fa; stroke: #d1d9e0 }
  .bold { font-weight: 700 } .dim { fill: #59636e } .red { fill: #cf222e } .green { fill: #1a7f37 } .code { fill: #0550ae }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 }
    rect { fill: #0d1117; stroke: #3d444d }
    .dim { fill: #9198a1 } .red { fill: #ff7b72 } .green { fill: #3fb950 } .code { fill: #79c0ff }
  }
  """

  def run do
    {_, 0} = System.cmd("cargo", ~w(build --quiet -p tiebeam))
    demo = "cargo run --quiet -p tiebeam -- demo --package #{Mix.Project.app_path()} 2>/dev/null"
    {output, 0} = System.cmd("script", ["--quiet", "--return", "--command", demo, "/dev/null"])

    [title | steps] = output |> String.replace("\r", "") |> String.split("\n\n")

    shown =
      for step <- steps,
          String.starts_with?(plain(step), Enum.map(@steps, &(&1 <> ". "))),
          do: step

    File.mkdir_p!(Path.dirname(@file_name))
    File.write!(@file_name, [title | shown] |> Enum.join("\n\n") |> String.split("\n") |> draw())
    Mix.shell().info("#{@file_name} has #{File.stat!(@file_name).size} bytes")
  end

  defp draw(lines) do
    width =
      ceil(
        2 * @margin + @character * (lines |> Enum.map(&String.length(plain(&1))) |> Enum.max())
      )

    height = 2 * @margin + @line * length(lines)

    texts =
      for {line, number} <- Enum.with_index(lines, 1), line != "" do
        ~s(<text x="#{@margin}" y="#{@margin + @line * number - 5}">#{spans(line)}</text>\n)
      end

    """
    <svg xmlns="http://www.w3.org/2000/svg" xml:space="preserve" width="#{width}" height="#{height}" viewBox="0 0 #{width} #{height}">
    <style>
    #{@style}</style>
    <rect x=".5" y=".5" width="#{width - 1}" height="#{height - 1}" rx="8"/>
    #{texts}</svg>
    """
  end

  defp plain(line), do: String.replace(line, ~r/\e\[\d+m/, "")

  defp spans(line) do
    Regex.replace(~r/\e\[(\d+)m(.*?)\e\[0m/, escape(line), fn _, code, text ->
      ~s(<tspan class="#{Map.fetch!(@classes, code)}">#{text}</tspan>)
    end)
  end

  defp escape(text),
    do:
      text
      |> String.replace("&", "&amp;")
      |> String.replace("<", "&lt;")
      |> String.replace(">", "&gt;")
end

Tiebeam.Picture.run()
