defmodule LayersTest do
  use ExUnit.Case, async: true

  @moduletag :extended
  @moduletag :tmp_dir
  @check Path.expand("../../bin/test.d/layers", __DIR__)

  test "upward imports are reported in every syntax", %{tmp_dir: root} do
    upward = [
      "use crate::cluster::Name;",
      "use crate::{util::time, placement::{Ring as R, Route}};",
      "use crate::Registry;",
      "use crate::*;",
      "use super::super::cluster;",
      "use super::{super::phoenix, router};",
      "use super::super::*;",
      ~S|fn f() { g('"', "//", crate::actor::f(), "") }|
    ]

    files = %{
      "node/hub.rs" => Enum.join(upward, "\n"),
      "stray.rs" => "",
      "otp/mod.rs" => ""
    }

    assert {output, 1} = check(root, files)
    for line <- 1..length(upward), do: assert(output =~ "node/hub.rs:#{line}: ")
    assert output =~ "stray.rs:1: `stray` is in no layer"
    assert output =~ "otp/mod.rs:1: "
    refute output =~ "util::time"
  end

  test "downward imports, comments, text and tests pass", %{tmp_dir: root} do
    source = """
    /// See [`Registry`](crate::Registry).
    use crate::{otp, util::time::{self, deadline_in}};
    use super::*;
    pub(crate) const TEXT: &str = "crate::cluster";

    #[cfg(test)]
    mod tests {
        use crate::cluster;
    }
    """

    files = %{"node/hub.rs" => source, "node/tests.rs" => "use crate::cluster;"}
    assert check(root, files) == {"", 0}
  end

  test "the Raft group's modules import only later ones", %{tmp_dir: root} do
    files = %{
      "raft/group/client/jobs.rs" => """
      use crate::raft::group::voters::VoterManager;
      use crate::raft::group::Answer;
      use crate::raft::group::{Timer, api::command::Read, state::context::Context};
      """,
      "raft/group/state.rs" => "use super::witness::{Witness, minus};",
      "raft/group/stray.rs" => ""
    }

    assert {output, 1} = check(root, files, "core")
    assert [upward, through_root, function, stray] = String.split(output, "\n", trim: true)
    assert upward =~ "`voters` comes before `client`"
    assert through_root =~ "Answer: goes through group.rs"
    assert function =~ "minus: `witness` comes before `state`"
    assert stray =~ "`stray` has no place"
  end

  test "upward references in lib/ are reported", %{tmp_dir: root} do
    graph = Path.join(root, "graph.dot")

    xref = fn ->
      System.cmd(Path.join(Path.dirname(@check), "xref"), [graph], stderr_to_stdout: true)
    end

    File.write!(
      graph,
      ~s|"lib/tiebeam/pool.ex" -> "lib/tiebeam/server/reporter.ex" [label="(export)"]\n|
    )

    assert xref.() == {"", 0}

    File.write!(graph, """
    "lib/tiebeam/server/reporter.ex" -> "lib/tiebeam/server.ex"
    "lib/tiebeam/stray.ex" -> "lib/tiebeam/codec.ex"
    """)

    assert {output, 1} = xref.()
    assert output =~ "server/reporter.ex (layer 2) refers to lib/tiebeam/server.ex (layer 3)"
    assert output =~ "stray.ex is in no layer"
  end

  defp check(root, files, crate \\ "node") do
    for {name, source} <- files do
      path = Path.join(root, name)
      File.mkdir_p!(Path.dirname(path))
      File.write!(path, source)
    end

    System.cmd(@check, [crate, root], stderr_to_stdout: true)
  end
end
