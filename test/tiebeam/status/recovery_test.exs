# The status after a forced recovery, on both hosts.
defmodule Tiebeam.Status.RecoveryTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, OsProcess, RustMember, RustPeer, Scratch, Target}
  alias Tiebeam.KV

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()

  defp start(:beam, node, voters, dir),
    do: BeamMember.start(node, voters: voters, join: voters, data_dir: dir)

  defp start(:rust, node, voters, dir) do
    args = ["--voters", Enum.join(voters, ","), "--data-dir", dir]
    RustMember.start(node, join: voters, args: args)
  end

  defp cli(node, [command | flags]) do
    arguments = [command, "#{node}", "--cookie", Net.cookie() | flags]
    System.cmd(RustPeer.program(), arguments, stderr_to_stdout: true)
  end

  for {old, survivor} <- [beam: :rust, rust: :beam] do
    test "an old #{old} voter and a #{survivor} survivor both call for its reset" do
      voters = [beam_node, rust_node] = [Net.name("b"), Net.name("r")]
      hosts = %{beam: {beam_node, Scratch.dir()}, rust: {rust_node, Scratch.dir()}}
      run = &start(&1, elem(hosts[&1], 0), voters, elem(hosts[&1], 1))
      nodes = %{beam: run.(:beam), rust: run.(:rust)}
      [old, survivor] = [nodes[unquote(old)], nodes[unquote(survivor)]]
      eventually(fn -> match?({:ok, _}, Beam.on(nodes.beam, KV, :put, [@cluster, "key", 1])) end)

      Map.fetch!(%{beam: &BeamMember.kill/1, rust: &OsProcess.kill(&1.process)}, unquote(old)).(
        old
      )

      eventually(fn -> match?({_, 0}, cli(survivor.node, ~w(voters --force-new-cluster))) end)
      run.(unquote(old))

      eventually(fn ->
        {text, code} = cli(old.node, ["status"])
        code == 1 and text =~ "status   This node needs a reset" and not (text =~ "Bring the")
      end)

      eventually(fn ->
        {text, code} = cli(survivor.node, ["status"])
        code == 0 and text =~ "warning: 1 node needs a reset\n  #{old.node}\n"
      end)
    end
  end
end
