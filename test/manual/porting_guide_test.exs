# `test/manual/examples_test.exs` runs the example.
defmodule PortingGuideTest do
  use ExUnit.Case, async: true

  alias Support.Scratch

  @moduletag :extended
  @moduletag timeout: 300_000
  @external_resource "docs/porting.md"

  @blocks Regex.scan(~r/^```\S+\n(.*?)^```/ms, File.read!("docs/porting.md"), capture: [1])
  {[round_trip], others} = Enum.split_with(List.flatten(@blocks), &(&1 =~ "use ExUnit.Case"))
  @others others

  # The kit's nodes load the ring's modules from this VM's code path.
  setup_all do
    directory = Scratch.dir()

    for {module, code} <- Code.compile_file("examples/porting/visits.exs"),
        do: File.write!(Path.join(directory, "#{module}.beam"), code)

    true = Code.append_path(directory)
    on_exit(fn -> Code.delete_path(directory) end)
  end

  test "all other code in docs/porting.md is from examples/porting" do
    example = Enum.map_join(Path.wildcard("examples/porting/*.{env,exs,rs}"), &File.read!/1)
    assert [_ | _] = @others
    for block <- @others, do: assert(example =~ block)
  end

  # Defines the guide's test in this module.
  program = Path.expand("debug/examples/porting", System.get_env("CARGO_TARGET_DIR", "target"))
  round_trip = String.replace(round_trip, "target/debug/visits", program)

  {:defmodule, _, [_name, [do: {:__block__, _, [_use | body]}]]} =
    Code.string_to_quoted!(round_trip)

  Code.eval_quoted({:__block__, [], body}, [], __ENV__)
end
