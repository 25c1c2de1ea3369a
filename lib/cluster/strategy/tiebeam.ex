defmodule Cluster.Strategy.Tiebeam do
  @moduledoc """
  A libcluster strategy that runs a Tiebeam cluster as a topology.

      config :libcluster,
        topologies: [
          my_app: [
            strategy: Cluster.Strategy.Tiebeam,
            config: [
              name: MyApp.Cluster,
              discovery: [
                {Tiebeam.Discovery.Kubernetes, service: "app-headless", namespace: "prod"}
              ]
            ]
          ]
        ]

  The cluster runs under libcluster's supervisor and discovers nodes itself. No other child is
  needed for `Tiebeam.members(MyApp.Cluster)` and the rest of the API. If another strategy already
  connects the nodes, keep it and start `{Tiebeam, name: MyApp.Cluster}` as usual: connected nodes
  become members automatically. With voters, Tiebeam
  [needs a node list too](discovery.md#with-libcluster).

  - `config` accepts the options of `Tiebeam.start_link/1`, such as `:join` and `:discovery`.
    `:name` defaults to the topology name. For a topology named `tiebeam` it defaults to
    `:tiebeam_cluster`, because `:tiebeam` is the default of `:process`.
  - Discovery strategies use the topology's `connect` unless they set their own `:connect`.
    `disconnect` and `list_nodes` are ignored: a node that is no longer discovered stays connected
    (see `:disconnect_vanished` in `Tiebeam.Discovery`).

  This module does not depend on libcluster, and is defined even if libcluster is not installed.
  """

  alias Cluster.Strategy.Tiebeam.Stopper

  # libcluster is not a dependency, so its behaviour (`child_spec/1` and `start_link/1`, each with
  # a list of one `Cluster.Strategy.State`) is not declared. A test checks conformance.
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
  Returns the cluster options for a topology.

      iex> seeds = {Tiebeam.Discovery.Static, nodes: [:a@h]}
      iex> topology = %{
      ...>   topology: :app,
      ...>   connect: {MyApp, :connect, []},
      ...>   config: [discovery: [seeds]]
      ...> }
      iex> Cluster.Strategy.Tiebeam.options(topology)
      [
        name: :app,
        discovery: [{Tiebeam.Discovery.Static, [connect: {MyApp, :connect, []}, nodes: [:a@h]]}]
      ]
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
          &Enum.map(&1, fn entry -> put_connect(entry, connect) end)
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

  # `Tiebeam.start_link/1` rejects invalid entries.
  defp put_connect({module, options}, connect) when is_list(options),
    do: {module, Keyword.put_new(options, :connect, connect)}

  defp put_connect(module, connect) when is_atom(module), do: {module, connect: connect}
  defp put_connect(other, _connect), do: other
end
