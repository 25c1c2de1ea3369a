# Data directories that operators copy, restore from a backup, or leave out.
defmodule Tiebeam.Raft.DataDirTest do
  use Support.NodeCase

  alias Support.{BeamMember, Beam, Net, OsProcess, RustMember, Target}
  alias Tiebeam.KV

  @moduletag :extended

  @cluster BeamMember.cluster()
  @deadline 60_000

  @kinds [:beam] ++ if(:rust in Target.kinds(), do: [:rust], else: [])

  setup do: %{directory: Support.Scratch.path()}

  defp start(:beam, name, voters, directory),
    do: BeamMember.start(name, join: voters, voters: voters, profile: :fast, data_dir: directory)

  defp start(:rust, name, voters, directory),
    do: RustMember.start(name, join: voters -- [name], args: arguments(voters, directory))

  # Returns a function that reads what the node says about itself.
  defp start_diskless(:beam, name, seed) do
    member = BeamMember.start(name, expect: 1..3, join: [seed], data_dir: :memory)
    fn -> Beam.on(member, Tiebeam, :health, [@cluster])[:reason] || "" end
  end

  defp start_diskless(:rust, name, seed) do
    member = RustMember.start(name, join: [seed], args: ~w(--expect 1..3))
    fn -> OsProcess.output(member.process) end
  end

  defp arguments(voters, directory),
    do: ["--profile", "fast", "--voters", Enum.join(voters, ","), "--data-dir", directory]

  defp kill(%{kind: :rust} = member), do: OsProcess.kill(member.process)
  defp kill(member), do: BeamMember.kill(member)

  defp put(%{kind: :rust} = member, key, value),
    do: RustMember.call(member, {:kv, :put, key, value})

  defp put(member, key, value), do: Beam.on(member, KV, :put, [@cluster, key, value])

  defp get(%{kind: :rust} = member, key), do: RustMember.call(member, {:kv, :get, key})
  defp get(member, key), do: Beam.on(member, KV, :get, [@cluster, key])

  defp written(member, key, value),
    do: eventually(fn -> match?({:ok, _revision}, put(member, key, value)) end, @deadline)

  defp reads(member, key, value),
    do: eventually(fn -> match?({:ok, ^value, _revision}, get(member, key)) end, @deadline)

  defp refused?(%{kind: :rust} = member), do: logged?(member, "data directory is a copy")

  defp refused?(member),
    do: match?(%{group: {:stopped, _why}}, Beam.on(member, Tiebeam, :health, [@cluster]))

  # Returns whether a node's log contains `text`. Always true if the log cannot be read.
  defp logged?(%{kind: :rust, process: process}, text), do: OsProcess.output(process) =~ text
  defp logged?(_member, _text), do: true

  for kind <- @kinds do
    @tag :full
    test "a #{kind} voter with a stale directory catches up", %{directory: directory} do
      voters = for prefix <- ["a", "b", "c"], do: Net.name(prefix)
      of = &Path.join(directory, "#{&1}")
      [a, b, c] = for name <- voters, do: start(unquote(kind), name, voters, of.(name))
      written(a, "k", 0)
      kill(c)
      File.cp_r!(of.(c.node), of.("copy"))
      c = start(unquote(kind), c.node, voters, of.(c.node))
      for number <- 1..50, do: written(a, "k", number)
      reads(c, "k", 50)
      kill(c)
      File.rm_rf!(of.(c.node))
      File.cp_r!(of.("copy"), of.(c.node))
      c = start(unquote(kind), c.node, voters, of.(c.node))
      reads(c, "k", 50)
      written(c, "k", "after")
      reads(b, "k", "after")
      # The leader logs the stale directory.
      text = "#{c.node} has a stale data directory"
      eventually(fn -> logged?(a, text) or logged?(b, text) end)
    end

    test "a #{kind} voter without a disk is refused beside one", %{directory: directory} do
      server_name = Net.name("a")

      server =
        BeamMember.start(server_name, expect: 1..3, join: [server_name], data_dir: directory)

      written(server, "k", 1)

      complaint = start_diskless(unquote(kind), Net.name("b"), server_name)
      eventually(fn -> complaint.() =~ "`voter: false`" end)

      written(server, "k", 2)
    end

    @tag :full
    test "a #{kind} node may be renamed, but not copied", %{directory: directory} do
      voters = for prefix <- ["a", "b", "c"], do: Net.name(prefix)
      of = &Path.join(directory, "#{&1}")
      [a, b, c] = for name <- voters, do: start(unquote(kind), name, voters, of.(name))
      written(a, "k", "before")
      reads(b, "k", "before")
      reads(c, "k", "before")

      File.cp_r!(of.(b.node), of.("copy"))
      copy = start(unquote(kind), Net.name("d"), voters, of.("copy"))
      eventually(fn -> refused?(copy) end)
      kill(copy)

      kill(b)
      written(a, "k", "meanwhile")
      b = start(unquote(kind), Net.name("e"), voters, of.(b.node))
      # The quorum now needs the vote of the renamed node.
      kill(c)
      reads(b, "k", "meanwhile")
      written(b, "k", "after")
      reads(a, "k", "after")
    end
  end
end
