defmodule Tiebeam.Discovery.Static do
  @moduledoc """
  Connects to the nodes in a list, and again whenever the connection is lost.

      {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Static, nodes: [:"a@10.0.0.1", :"b@10.0.0.2"]}]}

  The option `:join` of `Tiebeam.start_link/1` does nearly the same, but forgets a member that left the cluster; this discovery dials it
  again. The name of this node is skipped, so that all nodes can share one list.

  ## Options

  - `:nodes` (a list of node names) - The nodes to connect to. Required.

  The options of all discoveries apply as well: see `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.Discovery
  alias Tiebeam.Discovery.Name

  @doc """
      iex> Tiebeam.Discovery.Static.init(nodes: [:a@h])
      [:a@h]
  """
  @impl true
  def init(options) do
    schema = [{:nodes, nil, &nodes?/1, "a list of node names"}]
    Discovery.options!(__MODULE__, options, schema).nodes
  end

  @impl true
  def find(nodes), do: {:ok, nodes, nodes}

  defp nodes?(nodes),
    do: is_list(nodes) and Enum.all?(nodes, &(is_atom(&1) and Name.parse(&1) != :error))
end
