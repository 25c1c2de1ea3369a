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
  | `/ready` | 200 once this node can accept work and a rolling restart can proceed. In addition to passing `/health`, this node must be a member, see `:members` members, be a voter if it is meant to be one, have caught up with all acknowledged writes, and not be outranked by a different Raft group. With `:leader`, it must also know a leader. Whatever the status, the body says why if singletons cannot run |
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

  alias Tiebeam.{Arguments, Metrics, Native, Table}

  @defaults [cluster: nil, at: nil, members: 1, leader: false]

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
    case answer(options, strip_prefix(path, at || [])) do
      nil when at == nil -> respond(conn, {404, @text, "not found\n"})
      nil -> conn
      response -> respond(conn, response)
    end
  end

  defp strip_prefix(path, at) do
    case Enum.split(path, length(at)) do
      {^at, rest} -> rest
      _other -> nil
    end
  end

  defp respond(conn, {status, type, body}) do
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
  def answer(options, ["health"]), do: run_check(options, :health)

  def answer(options, ["ready"]),
    do: run_check(options, {:ready, options.members, options.leader})

  def answer(options, ["metrics"]) do
    if_running(options, fn ->
      {200, Metrics.content_type(), Metrics.prometheus(options.cluster)}
    end)
  end

  def answer(_options, _other), do: nil

  defp run_check(%{cluster: cluster} = options, check) do
    if_running(options, fn ->
      health = Tiebeam.health(cluster)

      case Native.health_check(observe(cluster, health), check) do
        :ok -> {200, @text, "ok\n" <> explain(check, health)}
        failure -> {503, @text, describe(failure, health.group) <> "\n" <> explain(check, health)}
      end
    end)
  end

  defp explain({:ready, _members, _leader}, %{reason: reason}),
    do: "singletons cannot run: #{reason}\n"

  defp explain(_check, _health), do: ""

  # The cluster may stop at any time. Its tables are empty during startup, which is slow with a
  # large data directory.
  defp if_running(%{cluster: cluster}, fun) do
    reason =
      if :ets.whereis(cluster) == :undefined,
        do: "the cluster #{inspect(cluster)} is not running on this node\n",
        else: "the cluster #{inspect(cluster)} is starting on this node\n"

    Table.if_running({503, @text, reason}, fun)
  end

  defp observe(cluster, health) do
    alive = for %{status: :alive, node: node} <- Tiebeam.members(cluster), do: node
    {leader, _term} = Table.Raft.leader(cluster)

    %{
      multiplier: health.multiplier,
      minority: health.minority,
      is_member: node() in alive,
      alive: length(alive),
      readiness: Table.Readiness.get(cluster),
      has_leader: leader != nil,
      is_leader_alive: leader in alive,
      is_raft_stopped: match?({:stopped, _reason}, health.group),
      is_witness_unavailable: health[:witness][:state] == :unavailable,
      sees_foreign_group: match?({:foreign, _nodes}, health.group)
    }
  end

  defp describe({:failed, reason}, _group), do: "this node #{reason}"
  defp describe(:no_leader, _group), do: "no leader is known"

  defp describe(:raft_stopped, {:stopped, reason}),
    do: "this node has stopped participating in its Raft group: #{reason}"

  defp describe(:foreign_group, {:foreign, nodes}),
    do: "these nodes are in a different Raft group: #{Enum.join(nodes, ", ")}"
end
