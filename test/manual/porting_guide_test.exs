# `test/manual/examples_test.exs` runs the example.
defmodule PortingGuideTest do
  use ExUnit.Case, async: true

  test "all code in docs/porting.md is from examples/porting" do
    example = Enum.map_join(Path.wildcard("examples/porting/*.{exs,rs}"), &File.read!/1)
    assert [_ | _] = blocks = Regex.scan(~r/^```\S+\n(.*?)^```/ms, File.read!("docs/porting.md"))
    for [_, block] <- blocks, do: assert(example =~ block)
  end
end
