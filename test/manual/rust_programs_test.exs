# The Rust code that readers copy from the guides and examples.
defmodule RustProgramsTest do
  use ExUnit.Case, async: true

  @pages Enum.flat_map(
           ~w(README.md {docs,native}/*.md examples/*/README.md examples/recipes/*/README.md),
           &Path.wildcard/1
         )
  @examples Enum.flat_map(
              ~w(examples/*/main.rs examples/*/native/*/src/main.rs),
              &Path.wildcard/1
            )

  test "every complete program shows Tiebeam's warnings" do
    programs =
      for {_path, code} = program <- sources(), code =~ ~r/^(async )?fn main/m, do: program

    assert length(programs) > length(@examples)

    # A service installs a subscriber itself. `fmt::init()` does not count: it hides warnings as
    # soon as any dependency enables the feature `env-filter`.
    logs = ~r/tracing_subscriber::(fmt|registry)\(\)[^;]*\.init\(\);|service::run\(/
    assert for({path, code} <- programs, not (code =~ logs), do: path) == []
  end

  test "the first lock of every page and example is Locks::with" do
    calls =
      for {path, code} <- sources(),
          [_, method] <- Regex.scan(~r/\blocks\b[^;]*?\.(with|acquire|try_acquire)\(/, code),
          do: {path, method}

    assert calls != []
    first = Enum.uniq_by(calls, fn {path, _method} -> path end)
    assert Enum.reject(first, &match?({_path, "with"}, &1)) == []
  end

  defp sources do
    blocks =
      for path <- @pages,
          [_, code] <- Regex.scan(~r/^```rust[^\n]*\n(.*?)^```/ms, File.read!(path)),
          do: {path, code}

    blocks ++ Enum.map(@examples, &{&1, File.read!(&1)})
  end
end
