defmodule Cluster.Strategy.Tiebeam do
  @moduledoc """
  Runs a Tiebeam cluster as a topology of libcluster, for applications that configure their nodes there.

      config :libcluster,
        topologies: [
          my_app: [
            strategy: Cluster.Strategy.Tiebeam,
            config: [
              name: MyApp.Cluster,
              discovery: [{Tiebeam.Discovery.Kubernetes, service: "app-headless", namespace: "prod"}]
            ]
          ]
        ]

  libcluster's supervisor runs the cluster, and the cluster finds the nodes. No other child is needed: `Tiebeam.members(MyApp.Cluster)`
  and all other functions work. If another strategy already connects the nodes, keep it and start `{Tiebeam, name: MyApp.Cluster}` as
  usual: connected nodes become members by themselves.

  - `config` takes the options of `Tiebeam.start_link/1`, such as `:join` and `:discovery`. The default of `:name` is the topology's name;
    for a topology called `tiebeam` it is `:tiebeam_cluster`, because `:tiebeam` is the default of `:process`.
  - `connect` of the topology is how the discoveries connect, unless a discovery has its own `:connect`. `disconnect` and `list_nodes` are
    not used: a node that is no longer found stays connected (see `:disconnect_vanished` in `Tiebeam.Discovery`).

  The module does not depend on libcluster, and exists whether libcluster is installed or not.
  """

  alias Cluster.Strategy.Tiebeam.Stopper

  # libcluster is no dependency, so its behaviour (`child_spec/1` and `start_link/1`, with a list of one `Cluster.Strategy.State`) is
  # not declared. A test compares the two.
  @typep state :: %{
           required(:topology) => atom,
           required(:connect) => {module, atom, [term]} | nil,
           required(:config) => keyword,
           optional(atom) => term
         }

  @doc false
  @spec child_spec([state]) :: Supervisor.child_spec()
  def child_spec([_state] = states) do
    %{id: __MODULE__, type: :supervisor, start: {__MODULE__, :start_link, [states]}}
  end

  @doc false
  @spec start_link([state]) :: Supervisor.on_start()
  def start_link([state]) do
    with {:ok, cluster} <- state |> options() |> Tiebeam.start_link() do
      Stopper.attach(cluster)
      {:ok, cluster}
    end
  end

  @doc """
  Returns the options of the cluster for a topology.

      iex> seeds = {Tiebeam.Discovery.Static, nodes: [:a@h]}
      iex> topology = %{topology: :app, connect: {MyApp, :connect, []}, config: [discovery: [seeds]]}
      iex> Cluster.Strategy.Tiebeam.options(topology)
      [name: :app, discovery: [{Tiebeam.Discovery.Static, [connect: {MyApp, :connect, []}, nodes: [:a@h]]}]]
      iex> Cluster.Strategy.Tiebeam.options(%{topology: :tiebeam, connect: nil, config: []})
      [name: :tiebeam_cluster]
  """
  @spec options(state) :: keyword
  def options(%{topology: topology, connect: connect, config: config}) do
    config = Keyword.put_new(config, :name, name(topology, config))

    if connect && config[:discovery],
      do:
        Keyword.update!(
          config,
          :discovery,
          &Enum.map(&1, fn entry -> connected_by(entry, connect) end)
        ),
      else: config
  end

  # The cluster's name must differ from `:process`.
  defp name(topology, config),
    do:
      if(topology == Keyword.get(config, :process, :tiebeam),
        do: :"#{topology}_cluster",
        else: topology
      )

  # `Tiebeam.start_link/1` refuses invalid entries.
  defp connected_by({module, options}, connect) when is_list(options),
    do: {module, Keyword.put_new(options, :connect, connect)}

  defp connected_by(module, connect) when is_atom(module), do: {module, connect: connect}
  defp connected_by(other, _connect), do: other
end
