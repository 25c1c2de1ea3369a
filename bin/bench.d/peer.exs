# BEAM nodes for the scripts that measure whole nodes.

defmodule Bench.Peer do
  @doc "Starts a node that has the code of Elixir and of this package, and this node's cookie."
  def start(name) do
    paths =
      for path <- :code.get_path(),
          Path.basename(Path.dirname(path)) in ~w(elixir logger tiebeam),
          do: path

    # They are stopped one by one, which is no partition.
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
