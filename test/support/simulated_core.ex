defmodule Support.SimulatedCore do
  @moduledoc "The core of a simulated node, whose messages the test delivers."

  alias Tiebeam.Native

  @doc "Creates a core for `node` in the default cluster. `changes` overrides settings."
  def new(node, changes \\ %{}) do
    {:ok, core} = Native.new(node |> settings() |> Map.merge(changes))
    core
  end

  @doc "Returns the settings of the core of `node`."
  def settings(node) do
    %{
      node: node,
      creation: 1,
      incarnation: 1,
      cluster: "default",
      join: [],
      seed: 1,
      metadata: "",
      evict: false,
      entries_per_scope: 1024,
      timing: Native.timing(:lan),
      bootstrap_timeout: nil,
      down_node_timeout: nil,
      ready_when_alone: false,
      leadership: nil
    }
  end
end
