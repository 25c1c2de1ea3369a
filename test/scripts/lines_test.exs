defmodule LinesTest do
  use ExUnit.Case, async: true

  @moduletag :extended
  @moduletag :tmp_dir
  @check Path.expand("../../bin/test.d/lines", __DIR__)

  @rust """
  //! A comment.

  /// Another.
  fn counted() {
      #[cfg(test)]
      observe();
  }

  #[cfg(test)]
  mod tests;

  #[cfg(test)]
  #[allow(unused)]
  mod inline {
      fn helper() {
      }
  }

  const COUNTED: u8 = 1;
  """

  @elixir ~S'''
  defmodule Counted do
    @moduledoc """
    Documentation.
    """
    # A comment.
    @doc "More."
    def text, do: """
    #{:counted}
    """
  end
  '''

  test "only code counts, towards the subject of its longest match", %{tmp_dir: root} do
    files = %{
      "native/tiebeam_core/src/registry/table.rs" => @rust,
      "native/tiebeam_core/src/registry/tests.rs" => @rust,
      "native/tiebeam_node/tests/node/registry.rs" => @rust,
      "lib/tiebeam/registry.ex" => @elixir,
      "native/tiebeam/src/registry.rs" => "mod a;",
      "native/tiebeam_wire/src/value/map.rs" => "mod a;\nmod b;",
      "lib/tiebeam/anything.ex" => "a\nb\nc"
    }

    rows = [{"registry", 8}, {"CLI tools", 1}, {"serde", "1,000"}, {"membership", 3}]
    assert {output, 0} = check(root, files, rows)

    assert String.split(output) ==
             ~w(8 of 8 registry 1 of 1 CLI tools 2 of 1000 serde 3 of 3 membership 14 of 1012 total)
  end

  test "a subject above its row fails the check, whatever the total", %{tmp_dir: root} do
    files = %{"lib/tiebeam/registry.ex" => @elixir}
    assert {output, 1} = check(root, files, [{"registry", 4}, {"serde", 100}])
    assert output =~ ~r/"registry" exceeds its row in \S+ by 1;/
  end

  test "a subject without a row fails the check", %{tmp_dir: root} do
    assert {output, 1} = check(root, %{"lib/tiebeam/registry.ex" => @elixir}, [{"serde", 100}])
    assert output =~ "has no row for registry"
  end

  defp check(root, files, rows) do
    table = Enum.map(rows, fn {subject, lines} -> "| #{subject} | #{lines} | |\n" end)

    for {path, text} <- Map.put(files, "docs/internals/architecture.md", table) do
      File.mkdir_p!(Path.dirname(Path.join(root, path)))
      File.write!(Path.join(root, path), text)
    end

    System.cmd(@check, [root], stderr_to_stdout: true)
  end
end
