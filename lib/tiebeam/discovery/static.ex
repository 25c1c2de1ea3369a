defmodule Tiebeam.Discovery.Static do
  @moduledoc """
  Connects to a fixed list of nodes, and reconnects whenever a connection is lost.

      {Tiebeam,
       name: MyApp.Cluster,
       discovery: [{Tiebeam.Discovery.Static, nodes: [:"a@10.0.0.1", :"b@10.0.0.2"]}]}

  The `:join` option of `Tiebeam.start_link/1` is similar, but forgets a member that leaves the
  cluster, whereas this strategy redials it. The local node is skipped, so all nodes can share one
  list.

  ## Options

  - `:nodes` (a list of node names, or a string such as `"a@host, b@host"`) - The nodes to connect
    to. Required.

  Also accepts the common options in `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Arguments, Discovery}
  alias Tiebeam.Discovery.Name

  @doc """
      iex> Tiebeam.Discovery.Static.init(nodes: [:a@h])
      [:a@h]
  """
  @impl true
  def init(options) do
    schema = [{:nodes, nil, &(Arguments.nodes(&1) != :error), "a list of node names"}]
    {:ok, nodes} = Arguments.nodes(Discovery.options!(__MODULE__, options, schema).nodes)
    Enum.map(nodes, &Name.read!(&1, ":nodes of #{inspect(__MODULE__)}"))
  end

  # A fixed list cannot be stale, which a list shows by including this node.
  @impl true
  def find(nodes) do
    local = if Node.alive?(), do: [node()], else: []
    {:ok, Enum.uniq(nodes ++ local), nodes}
  end
end
