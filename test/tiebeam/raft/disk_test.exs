# The leader's disk fills up. The node has its own file system in a mount namespace. Run with
# `bin/test partitions`.
defmodule Tiebeam.Raft.DiskTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Net, OsProcess, RustMember}
  alias Tiebeam.{KV, Leader}

  @cluster BeamMember.cluster()
  @moduletag :partitions

  @deadline 60_000
  @size "8m"

  # The disk has room for only a few of these values.
  @value String.duplicate("x", 60_000)

  setup do: %{directory: Support.Scratch.dir()}

  # Returns the command that runs a program with a small file system in a directory. The file
  # system disappears with the program.
  defp small(directory) do
    [
      "unshare",
      "-m",
      "sh",
      "-c",
      "mount -t tmpfs -o size=#{@size} tmpfs '#{directory}' && exec \"$@\"",
      "small"
    ]
  end

  defp start_node(:beam, name, voters, directory) do
    options = [
      join: voters,
      voters: voters,
      profile: :fast,
      data_dir: directory,
      wrapper: small(directory)
    ]

    peer = BeamMember.start(name, options)
    Map.merge(peer, %{kind: :beam, os_pid: Beam.os_pid(peer)})
  end

  defp start_node(:rust, name, voters, directory) do
    args = ["--profile", "fast", "--voters", Enum.join(voters, ","), "--data-dir", directory]
    member = RustMember.start(name, join: voters -- [name], wrapper: small(directory), args: args)
    Map.put(member, :os_pid, "#{OsProcess.os_pid(member.process)}")
  end

  # Another program fills the rest of the disk.
  defp fill(node, directory) do
    command = ["-t", node.os_pid, "-m", "dd", "if=/dev/zero", "of=#{directory}/full", "bs=4096"]

    {output, status} =
      System.cmd("nsenter", command, stderr_to_stdout: true, env: [{"LC_ALL", "C"}])

    assert status != 0 and output =~ "No space left on device", output
  end

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments], @deadline)

  defp health(%{kind: :beam} = node), do: Beam.on(node, GenServer, :call, [:tiebeam, :health])
  defp health(%{kind: :rust} = node), do: RustMember.call(node, :health)

  defp put(%{kind: :beam} = node, key, value), do: on(node, KV, :put, [key, value])
  defp put(%{kind: :rust} = node, key, value), do: RustMember.call(node, {:kv, :put, key, value})

  # Writes until Raft stops on the node, and returns the acknowledged numbers.
  defp write(peer, node, number, acknowledged) do
    case health(node).group do
      {:stopped, reason} ->
        {reason, acknowledged}

      _ ->
        key = "n#{number}"

        acknowledged =
          if match?({:ok, _}, on(peer, KV, :put, [key, @value])),
            do: [key | acknowledged],
            else: acknowledged

        assert number < 1_000, "the disk is full, and nothing fails"
        write(peer, node, number + 1, acknowledged)
    end
  end

  for kind <- [:beam, :rust] do
    test "a #{kind} leader with a full disk steps down", %{directory: directory} do
      [name | others] = voters = for prefix <- ["d", "b", "b"], do: Net.name(prefix)
      node = start_node(unquote(kind), name, voters, directory)

      peers =
        for other <- others,
            do: BeamMember.start(other, join: voters, voters: voters, profile: :fast)

      [peer, watcher] = peers

      eventually(
        fn ->
          _ = on(peer, Leader, :step_down, [name])
          match?({:ok, ^name, _term}, on(peer, Leader, :leader, []))
        end,
        @deadline
      )

      {:ok, _} = put(node, "before", "kept")
      fill(node, directory)
      {reason, acknowledged} = write(peer, node, 1, ["before"])
      assert reason =~ "No space left on device" and reason =~ "restart the node"
      assert put(node, "after", 1) == {:error, :stopped}

      # The others elect a leader, accept writes, and have all acknowledged values.
      eventually(
        fn ->
          with {:ok, leader, _term} <- on(watcher, Leader, :leader, []),
               do: leader in others,
               else: (_ -> false)
        end,
        @deadline
      )

      eventually(fn -> match?({:ok, _}, on(peer, KV, :put, ["after", 1])) end, @deadline)
      for key <- acknowledged, do: assert({:ok, _value, _revision} = on(watcher, KV, :get, [key]))

      # The node is still a member of the cluster.
      assert match?({:stopped, _}, health(node).group)
      assert on(peer, Tiebeam, :member, [name]).status == :alive
    end
  end
end
