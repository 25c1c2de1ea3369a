defmodule Support.BeamMember do
  @moduledoc """
  Starts BEAM nodes that run the package, each controlled without distribution.

  All of them run the cluster `Test.Cluster`, and a `Support.Recorder` of its events.
  """
  import Support.Eventually

  alias Support.{Beam, Recorder}
  alias Tiebeam.Member

  @cluster Test.Cluster

  # Shorter than the defaults, so that tests wait less than a second. They cause no evictions.
  @timing [probe_interval: 250, probe_timeout: 100, gossip_interval: 50] ++
            [reconnect_min: 100, reconnect_max: 500, sync_interval: 500]

  @cluster_options [:join, :discovery, :cluster_id, :profile, :timing, :evict, :metadata] ++
                     [
                       :voters,
                       :expect,
                       :replace_after,
                       :data_dir,
                       :session_ttl,
                       :on_conflict,
                       :resolve
                     ]

  def cluster, do: @cluster

  @doc """
  Starts a node with the package that is in no cluster yet. The options are those of
  `Support.Beam.start_peer/2`.
  """
  def start_node(node, opts \\ []) do
    logger = Path.join(Application.app_dir(:logger), "ebin")

    peer =
      Beam.start_peer(
        node,
        Keyword.update(opts, :args, ["-pa", logger], &(["-pa", logger] ++ &1))
      )

    {:ok, _} = Beam.on(peer, Application, :ensure_all_started, [:tiebeam])
    peer
  end

  @doc """
  Starts a node in the cluster. The options are those of `start_node/2` and of `start_cluster/2`.
  """
  def start(node, opts \\ []) do
    {cluster, opts} = Keyword.split(opts, @cluster_options)
    node |> start_node(opts) |> start_cluster(cluster)
  end

  @doc """
  Starts Raft voters and waits until they agree on a leader. Accepts the options of `start/2`.
  """
  def start_voters(count, opts \\ []) do
    names = for _ <- 1..count, do: Support.Net.name("b")
    # Without eviction, a node that stalls briefly stays connected.
    opts = Keyword.merge([join: names, voters: names, profile: :fast, evict: false], opts)
    nodes = for name <- names, do: start(name, opts)
    eventually(fn -> match?([{:ok, _, _}], nodes |> Enum.map(&leader/1) |> Enum.uniq()) end)
    nodes
  end

  @doc """
  Starts the cluster and the recorder on a node. The options are those of `Tiebeam.start_link/1`.
  """
  def start_cluster(peer, opts \\ []) do
    {:ok, _} = start_tiebeam(peer, opts)
    {:ok, _} = Beam.start_child(peer, {Recorder, @cluster})
    peer
  end

  @doc "Starts the cluster without the recorder."
  def start_tiebeam(peer, opts \\ []) do
    defaults = if opts[:profile], do: [name: @cluster], else: [name: @cluster, timing: @timing]
    Beam.start_child(peer, {Tiebeam, Keyword.merge(defaults, opts)})
  end

  @doc "Stops the cluster gracefully."
  def stop_cluster(peer), do: Beam.stop_child(peer, {Tiebeam, @cluster})

  @doc "Kills the OS process. The node name can then be reused."
  def kill(peer) do
    Process.flag(:trap_exit, true)
    peer |> Beam.os_pid() |> Beam.signal("KILL")
    eventually(fn -> not Process.alive?(peer.peer) end)
    ExUnit.Callbacks.stop_supervised(peer.node)
  end

  def leader(peer), do: Beam.on(peer, Tiebeam.Leader, :leader, [@cluster])

  def members(peer), do: Beam.on(peer, Tiebeam, :members, [@cluster])

  def member(peer, %{node: node}), do: Beam.on(peer, Tiebeam, :member, [@cluster, node])

  def alive(peer), do: for(%Member{status: :alive, node: node} <- members(peer), do: node)

  def status(peer, other) do
    with %Member{status: status} <- member(peer, other), do: status
  end

  def events(peer), do: Beam.on(peer, Recorder, :events, [])

  @doc """
  Returns the membership changes that `peer` reported for a node, in order: `[:up, :down]`. Omits
  suspicions, which occur spuriously under load.
  """
  def changes(peer, %{node: node}) do
    for {:member, change, %Member{node: ^node}} when change in [:up, :down, :left] <-
          events(peer),
        do: change
  end
end
