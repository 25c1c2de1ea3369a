defmodule Support.Witnessed do
  @moduledoc "Starts nodes with a witness. Each competes for a singleton that knows its token."
  import Support.Eventually
  import Tiebeam.Test, only: [start_node: 1, call: 4]

  alias Tiebeam.Singleton

  @cluster Test.Cluster

  @doc "Starts a node. Options: `:node` for `Tiebeam.Test.start_node/1`, and those of the cluster."
  def start(options) do
    {node, options} = Keyword.pop(options, :node, [])
    defaults = if options[:voters], do: [], else: [expect: 1..3]
    cluster = {Tiebeam, [name: @cluster] ++ defaults ++ options}
    singleton = {Singleton, cluster: @cluster, name: "owner", child: &__MODULE__.owner_spec/1}
    start_node(Keyword.update(node, :children, [cluster, singleton], &[cluster, singleton | &1]))
  end

  def owner_spec(token),
    do: %{id: :owner, start: {Agent, :start_link, [fn -> {node(), token} end]}}

  @doc "Starts two nodes and waits until each could take over. The first one runs the singleton."
  def start_pair(options) do
    first = start(options)
    await_owner(first)
    pair = [first, start([join: [first.node]] ++ options)]
    await_pair(pair)
    pair
  end

  def await_pair(pair),
    do: eventually(fn -> Enum.all?(pair, &health(&1).witness.can_take_over) end)

  def health(node), do: call(node, Tiebeam, :health, [@cluster])

  @doc "Returns the singleton's token if `node` runs it under a valid lease."
  def token(%{node: name} = node) do
    request = [{@cluster, "owner"}, {:get, &Function.identity/1}, [timeout: 100]]

    case call(node, Singleton, :call, request) do
      {:ok, {^name, token}} -> token
      _other -> nil
    end
  end

  def await_owner(node), do: eventually(fn -> token(node) end)
end
