defmodule Support.Publishing do
  @moduledoc "Publishes to a group of the fixture's echo processes. Runs on a BEAM member."
  import Support.Eventually

  alias Tiebeam.Group

  @cluster Support.BeamMember.cluster()
  @group "echoes"
  @payload_bytes 20_000

  @doc "Starts members on a node of either kind, and waits until this node knows them."
  def join(node, count) do
    pids =
      for _ <- 1..count do
        pid = :erpc.call(node, :fixture, :spawn_echo, [])
        :ok = GenServer.call({:tiebeam, node}, {:join, :default, @group, pid}, 30_000)
        pid
      end

    eventually(fn -> pids -- Group.members(@cluster, @group) == [] end)
    pids
  end

  @doc "Publishes a payload, and returns how many times its size was sent to `node`."
  def copies(node, pids) do
    before = sent_bytes(node)
    Group.publish(@cluster, @group, {self(), payload(@payload_bytes)})
    for pid <- pids, do: @payload_bytes = echoed_size(pid)
    div(sent_bytes(node) - before, @payload_bytes)
  end

  @doc """
  Alternates publishes and direct messages of these sizes. Returns the distinct sequences of sizes
  that the members received.
  """
  def alternate(pids, sizes) do
    for [published, direct] <- Enum.chunk_every(sizes, 2) do
      Group.publish(@cluster, @group, {self(), payload(published)})
      for pid <- pids, do: send(pid, {self(), payload(direct)})
    end

    received(pids, sizes)
  end

  @doc "Like `alternate/2`, but a Rust node publishes all messages."
  def publish_from(node, pids, sizes) do
    count = length(pids)
    publish = &:erpc.call(node, :fixture, :publish, [&1, {self(), payload(&2)}])
    members = fn -> GenServer.call({:tiebeam, node}, {:members, :default, @group}) end
    eventually(fn -> length(members.()) == count end)
    for size <- sizes, do: ^count = publish.(@group, size)
    received(pids, sizes)
  end

  defp received(pids, sizes),
    do: Enum.uniq(for pid <- pids, do: Enum.map(sizes, fn _size -> echoed_size(pid) end))

  defp payload(size), do: :binary.copy("x", size)

  defp echoed_size(pid) do
    receive do
      {^pid, payload} -> byte_size(payload)
    after
      30_000 -> raise "#{inspect(pid)} received no message"
    end
  end

  defp sent_bytes(node) do
    {^node, port} = List.keyfind(:erlang.system_info(:dist_ctrl), node, 0)
    {:ok, [send_oct: bytes]} = :inet.getstat(port, [:send_oct])
    bytes
  end
end
