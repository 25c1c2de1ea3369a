defmodule Games.Game do
  @moduledoc "A game, which keeps its score in memory."

  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  def child_spec(name), do: %{id: name, start: {__MODULE__, :start_link, [name, 0]}}

  def start_link(name, score) do
    via = {:via, Tiebeam.GlobalRegistry, {Games.Registry, name}}
    GenServer.start_link(__MODULE__, {name, score}, name: via)
  end

  @impl GenServer
  def init(state), do: {:ok, state}

  @impl GenServer
  def handle_call({:add, points}, _from, {name, score}),
    do: {:reply, score + points, {name, score + points}}

  def handle_call(:score, _from, {_name, score} = state), do: {:reply, score, state}

  # The arguments of `start_link` on the next node.
  @impl Tiebeam.DynamicSupervisor
  def handoff({name, score}), do: [name, score]
end

defmodule Games do
  @moduledoc "The supervision tree and the API. Every node can reach every game."

  alias Tiebeam.{DynamicSupervisor, GlobalRegistry}

  @nodes [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]
  @supervisor {Games.Cluster, "games"}

  @doc "Returns the children of a `:server`, which runs games, or of a `:client`."
  def children(:client, data_dir) do
    [
      {Tiebeam, name: Games.Cluster, join: @nodes, voters: @nodes, data_dir: data_dir},
      {GlobalRegistry, keys: :unique, name: Games.Registry, cluster: Games.Cluster}
    ]
  end

  def children(:server, data_dir),
    do:
      children(:client, data_dir) ++ [{DynamicSupervisor, cluster: Games.Cluster, name: "games"}]

  def start(name), do: DynamicSupervisor.start_child(@supervisor, {Games.Game, name})

  @doc "Adds points. Unlike a call to the pid, this waits while the game moves."
  def add(name, points),
    do: DynamicSupervisor.call(@supervisor, name, {:add, points}, timeout: 30_000)

  @doc "Lists the names and pids of all games, from this node's copy of the registry."
  def list,
    do:
      Enum.sort(
        GlobalRegistry.select(Games.Registry, [{{:"$1", :"$2", :_}, [], [{{:"$1", :"$2"}}]}])
      )
end
