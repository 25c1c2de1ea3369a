defmodule Tiebeam.Plug.Health do
  @moduledoc """
  Serves this node's health check, readiness check and metrics over HTTP, for load balancers,
  Kubernetes and Prometheus.

  In a Phoenix application or a `Plug.Router`:

      # endpoint.ex, before the router: paths outside /cluster pass through
      plug Tiebeam.Plug.Health, cluster: MyApp.Cluster, at: "/cluster"

      # router.ex: handles everything under /cluster
      forward "/cluster", Tiebeam.Plug.Health, cluster: MyApp.Cluster, members: 2

  | path | response |
  |---|---|
  | `/health` | 200, or 503 with the reason. With voters, it fails if this node sees neither a leader nor a majority of the members that were last connected, or has dropped out of its Raft group. In any cluster, it fails if this node is slow. Same as on a Rust node |
  | `/ready` | 200 once this node can accept work and a rolling restart can proceed. In addition to passing `/health`, this node must be a member, see `:members` members, be a voter if it is meant to be one, have caught up with all acknowledged writes, and see no node of a different Raft group. With `:leader`, it must also know a leader |
  | `/metrics` | `Tiebeam.Metrics.prometheus/1` |

  Neither Plug nor Phoenix is a dependency: only `call/2` needs `Plug.Conn`. With any other
  server, use `answer/2`.

  In Kubernetes, use `/ready` for the readiness probe. Use neither path for the liveness probe:
  restarting all nodes on the minority side of a netsplit does not help.

  These paths are unauthenticated. Restrict access to the port, or put the plug behind your own
  authentication. `Tiebeam.Plug` serves the status page.

  ## Options

  - `:cluster` - the cluster name. Required.
  - `:at` - the path prefix, for use in a pipeline. Requests for other paths pass through. Without
    it, the plug acts as a `forward` target, and responds to other paths with 404.
  - `:members` - the minimum number of alive members for readiness, including this node.
    Default: 1.
  - `:leader` - whether readiness requires a known leader. Default: `false`.
  """

  # Plug is not a dependency: an application that uses this plug has it.
  @compile {:no_warn_undefined, Plug.Conn}

  alias Tiebeam.{Arguments, Metrics, Table}

  @defaults [cluster: nil, at: nil, members: 1, leader: false]

  # At or above this local health multiplier, a node misses messages or stalls, so its view of its
  # peers is unreliable. A Rust node uses the same value.
  @unwell 4

  @text "text/plain; charset=utf-8"

  @typedoc "The validated options."
  @opaque options :: map

  @doc """
  Validates the options. Raises `ArgumentError` for invalid ones.

      iex> Tiebeam.Plug.Health.init(cluster: MyApp.Cluster, members: 0)
      ** (ArgumentError) the option :members must be a positive integer, got: 0
  """
  @spec init(keyword) :: options
  def init(options) do
    options =
      options
      |> Arguments.options!(@defaults)
      |> Arguments.cluster!()
      |> Arguments.check!(:members, "a positive integer", &(is_integer(&1) and &1 > 0))
      |> Arguments.check!(:leader, "true or false", &is_boolean/1)
      |> Arguments.check!(:at, "a path", &(&1 == nil or is_binary(&1)))

    %{options | at: options.at && String.split(options.at, "/", trim: true)}
  end

  @doc "Responds to a request. With `:at`, requests for other paths pass through."
  @spec call(conn, options) :: conn when conn: struct
  def call(%{path_info: path} = conn, %{at: at} = options) do
    case answer(options, below(path, at || [])) do
      nil when at == nil -> send_back(conn, {404, @text, "not found\n"})
      nil -> conn
      answer -> send_back(conn, answer)
    end
  end

  defp below(path, at) do
    case Enum.split(path, length(at)) do
      {^at, rest} -> rest
      _elsewhere -> nil
    end
  end

  defp send_back(conn, {status, type, body}) do
    conn
    |> Plug.Conn.put_resp_header("content-type", type)
    |> Plug.Conn.put_resp_header("cache-control", "no-store")
    |> Plug.Conn.send_resp(status, body)
    |> Plug.Conn.halt()
  end

  @doc """
  Returns the status, content type and body for a list of path segments, relative to the plug's
  mount point. Returns `nil` for an unknown path.

      iex> options = Tiebeam.Plug.Health.init(cluster: MyApp.Cluster)
      iex> Tiebeam.Plug.Health.answer(options, ["health"])
      {200, "text/plain; charset=utf-8", "ok\\n"}
      iex> Tiebeam.Plug.Health.answer(options, ["nothing"])
      nil
  """
  @spec answer(options, [String.t()] | nil) ::
          {status :: 200 | 503, content_type :: String.t(), body :: String.t()} | nil
  def answer(options, ["health"]), do: verdict(options, &health/1)
  def answer(options, ["ready"]), do: verdict(options, &ready/1)

  def answer(options, ["metrics"]) do
    served(options, fn -> {200, Metrics.content_type(), Metrics.prometheus(options.cluster)} end)
  end

  def answer(_options, _other), do: nil

  defp verdict(options, check) do
    served(options, fn ->
      if why = check.(options), do: {503, @text, why}, else: {200, @text, "ok\n"}
    end)
  end

  # The cluster may stop at any time. Its tables are empty during startup, which is slow with a
  # large data directory.
  defp served(%{cluster: cluster}, answer) do
    why =
      if :ets.whereis(cluster) == :undefined,
        do: "the cluster #{inspect(cluster)} is not running on this node\n",
        else: "the cluster #{inspect(cluster)} is starting on this node\n"

    Table.served({503, @text, why}, answer)
  end

  # Returns why the node is unhealthy, or `nil`.
  defp health(%{cluster: cluster}) do
    health = Tiebeam.health(cluster)

    cond do
      health.minority and health.group != :none and not led?(cluster) ->
        "this node sees no majority of the last known members, and no leader\n"

      health.multiplier >= @unwell ->
        "this node is overloaded, or its network is losing packets\n"

      match?({:stopped, _why}, health.group) ->
        "this node has stopped participating in its Raft group: #{elem(health.group, 1)}\n"

      true ->
        nil
    end
  end

  # A partitioned learner remembers its leader until the connection closes.
  defp led?(cluster) do
    {leader, _term} = Table.Raft.leader(cluster)
    leader != nil and match?(%{status: :alive}, Table.Members.get(cluster, leader))
  end

  defp ready(options),
    do:
      health(options) || present(options) || one_group(options) || settled(options) ||
        led(options)

  defp present(%{cluster: cluster, members: wanted}) do
    alive = alive(cluster)

    cond do
      node() not in alive -> "this node is not a cluster member\n"
      length(alive) < wanted -> "this node sees #{length(alive)} of #{wanted} members\n"
      true -> nil
    end
  end

  defp alive(cluster),
    do: for(%{status: :alive, node: node} <- Tiebeam.members(cluster), do: node)

  defp one_group(%{cluster: cluster}) do
    with {:foreign, nodes} <- Tiebeam.health(cluster).group do
      "these nodes are in a different Raft group: #{Enum.join(nodes, ", ")}\n"
    else
      _other -> nil
    end
  end

  # A rolling restart must not proceed until this node has assumed its role in the Raft group, if
  # it has one.
  defp settled(%{cluster: cluster}) do
    case {Table.Readiness.get(cluster), alive(cluster)} do
      {:founding, [_this_node]} ->
        "this node cannot find or reach another member; see its log\n"

      {readiness, _alive} when readiness in [:founding, :joining] ->
        "this node is catching up with the Raft log, or waiting to become a voter " <>
          "or for its disk\n"

      _settled ->
        nil
    end
  end

  defp led(%{leader: false}), do: nil

  # A node that is waiting for peers and has found none is ready, so that they can discover it.
  defp led(%{cluster: cluster}) do
    if match?({nil, _}, Table.Raft.leader(cluster)) and Table.Readiness.get(cluster) != :alone,
      do: "no leader is known\n"
  end
end
