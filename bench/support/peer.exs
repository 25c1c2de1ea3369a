# Starts BEAM nodes for the multi-node benchmarks.

defmodule Bench.Peer do
  @doc "Starts a node with this node's cookie, and with Elixir and Tiebeam in its code path."
  def start(name) do
    paths =
      for path <- :code.get_path(),
          Path.basename(Path.dirname(path)) in ~w(elixir logger tiebeam),
          do: path

    # Stopping the nodes one by one must not count as a partition.
    settings = [
      ~c"-setcookie",
      Atom.to_charlist(Node.get_cookie()),
      ~c"-kernel",
      ~c"prevent_overlapping_partitions",
      ~c"false"
    ]

    args = settings ++ Enum.flat_map(paths, &[~c"-pa", &1])

    {:ok, peer, node} =
      :peer.start(%{name: to_charlist(name), host: ~c"127.0.0.1", longnames: true, args: args})

    {peer, node}
  end
end
