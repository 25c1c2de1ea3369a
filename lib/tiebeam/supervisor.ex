defmodule Tiebeam.Supervisor do
  @moduledoc false
  # Supervises one cluster: the table owner, the server and its helpers, and the discovery
  # processes, which restart independently. The disk store, if any, has its own process. If that
  # crashes, the server restarts too, from the data on disk.

  use Supervisor

  require Logger

  alias Tiebeam.{Options, Raft, Server, Table, Witness}
  alias Tiebeam.Discovery.Connector
  alias Tiebeam.Net.DeadPeers
  alias Tiebeam.Raft.{Store, Watchdog}
  alias Tiebeam.Registry.Mutex
  alias Tiebeam.Registry.Reads.Liveness
  alias Tiebeam.Registry.Writes.Backpressure
  alias Tiebeam.Server.{Publisher, Reporter}

  @spec start_link(Options.t()) :: Supervisor.on_start()
  def start_link(options) do
    Supervisor.start_link(__MODULE__, options, name: options.name)
  end

  @doc "Returns the options of a running cluster."
  @spec options(atom) :: Options.t()
  def options(cluster) do
    # This raises a helpful error if the cluster is not running.
    Table.process(cluster)

    {:ok, %{start: {_, _, [{options, _reporter}]}}} =
      :supervisor.get_childspec(cluster, Table.Owner)

    options
  end

  @impl true
  def init(options) do
    unless Options.leadership?(options), do: warn_unused_options(options)
    reporter = Reporter.new(options.name)
    {witness_children, witness} = Witness.Caller.children(options.witness, options.name)
    server = with_store({Server, {%{options | witness: witness}, reporter}}, options)

    children = [
      {Table.Owner, {options, reporter}},
      {Reporter, reporter},
      {Publisher, options.name},
      {Watchdog, options.name},
      {Liveness, options.name},
      {Backpressure, options.name},
      {DeadPeers, options.name},
      server,
      {Mutex, Mutex.name(options.process)} | discovery(options)
    ]

    # A stopping server still calls the witness.
    Supervisor.init(witness_children ++ children, strategy: :one_for_one)
  end

  defp warn_unused_options(options) do
    {:no_group, hint} = Raft.no_group()

    for {option, default} <- [
          data_dir: :memory,
          down_node_timeout: nil,
          session_ttl: nil,
          replace_after: 60_000,
          zone: nil,
          witness: nil
        ],
        options[option] != default do
      Logger.warning(
        "#{inspect(options.name)}: the option #{inspect(option)} has no effect: #{hint}"
      )
    end
  end

  defp with_store(server, options) do
    if Options.leadership?(options) and options.data_dir != :memory do
      children = [{Store, {options.name, options.data_dir}}, server]

      %{
        id: Store,
        start: {Supervisor, :start_link, [children, [strategy: :rest_for_one]]},
        type: :supervisor
      }
    else
      server
    end
  end

  # Discovery processes start last, so that they stop before the server leaves the cluster.
  defp discovery(options) do
    for {discovery, index} <- Enum.with_index(options.discovery),
        do: {Connector, {options.name, index, discovery}}
  end
end
