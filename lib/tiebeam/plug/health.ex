defmodule Tiebeam.Plug.Health do
  @moduledoc """
  Serves health, readiness and metrics of this node over HTTP, for load balancers, Kubernetes and Prometheus.

  In a Phoenix application or a `Plug.Router`:

      # endpoint.ex, before the router: what is not below /cluster goes on
      plug Tiebeam.Plug.Health, cluster: MyApp.Cluster, at: "/cluster"

      # router.ex: all below /cluster
      forward "/cluster", Tiebeam.Plug.Health, cluster: MyApp.Cluster, members: 2

  | path | answer |
  |---|---|
  | `/health` | 200, or 503 with the reason. With voters: this node sees neither a majority of the members that were last connected together nor a leader, or has stopped taking part in its group. In any cluster: it is slow itself. The same as on a Rust node |
  | `/ready` | 200 once this node can take work, and the next node can be restarted. The conditions are those of `/health`, and: this node is a member, sees `:members` members, has its vote if it is to have one, has everything that was acknowledged, and sees no node of a different Raft group. With `:leader` it must also know a leader |
  | `/metrics` | `Tiebeam.Metrics.prometheus/1` |

  Neither Plug nor Phoenix is a dependency: only `call/2` needs `Plug.Conn`. For any other server, use `answer/2`.

  In Kubernetes, use `/ready` for the readiness probe. Use neither path for the liveness probe: restarting all nodes on the smaller side
  of a network split does not help.

  The paths need no authentication: keep strangers from the port, or put the plug behind your own authentication.
  `Tiebeam.Plug` serves the status page.

  ## Options

  - `:cluster` - the name of the cluster. Required.
  - `:at` - the path prefix, for a plug in a pipeline: requests for other paths pass through. Without it the plug is the end of a
    `forward`, and answers 404 for other paths.
  - `:members` - how many alive members this node must see to be ready, itself included. Default: 1.
  - `:leader` - whether this node must know a leader to be ready. Default: `false`.
  """

  # Plug is no dependency: an application that uses this plug has it.
  @compile {:no_warn_undefined, Plug.Conn}

  alias Tiebeam.{Arguments, Metrics, Table}

  @defaults [cluster: nil, at: nil, members: 1, leader: false]

  # From this multiplier on, a node's view of others is unreliable: it misses messages or stalls. The same value as on a Rust node.
  @unwell 4

  @text "text/plain; charset=utf-8"

  @typedoc "The checked options."
  @opaque options :: map

  @doc """
  Checks the options. Raises `ArgumentError` for invalid ones.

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

  @doc "Answers a request, or passes it on: see `:at`."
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
  Returns the answer for a path (its segments) below the plug's path: the status, the content type and the body. Returns `nil` for a path
  that the plug does not serve.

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

  # The cluster may end at any moment. While it starts, which takes long with a large disk, its tables are still empty.
  defp served(%{cluster: cluster}, answer) do
    why =
      if :ets.whereis(cluster) == :undefined,
        do: "no cluster #{inspect(cluster)} runs on this node\n",
        else: "the cluster #{inspect(cluster)} is starting on this node\n"

    Table.served({503, @text, why}, answer)
  end

  # Returns why the node is unhealthy, or `nil`.
  defp health(%{cluster: cluster}) do
    health = Tiebeam.health(cluster)

    cond do
      health.minority and health.group != :none and not led?(cluster) ->
        "this node sees no majority of the members that were last here together, and no leader\n"

      health.multiplier >= @unwell ->
        "this node is slow itself, or its network loses much\n"

      match?({:stopped, _why}, health.group) ->
        "this node takes no part in its group any more: #{elem(health.group, 1)}\n"

      true ->
        nil
    end
  end

  # A learner that is cut off remembers its leader until the connection ends.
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
      node() not in alive -> "this node is no member at present\n"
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

  # Until this node has its part in the group, if it is to have one, the next node must not be restarted.
  defp settled(%{cluster: cluster}) do
    case {Table.Readiness.get(cluster), alive(cluster)} do
      {:founding, [_this_node]} ->
        "this node has found no other member, or reaches none; its log says why\n"

      {readiness, _alive} when readiness in [:founding, :joining] ->
        "this node has not its vote yet, or not all that was agreed on\n"

      _settled ->
        nil
    end
  end

  defp led(%{leader: false}), do: nil

  # A node that waits for others and has found none is ready, so that the others can find it.
  defp led(%{cluster: cluster}) do
    if match?({nil, _}, Table.Raft.leader(cluster)) and Table.Readiness.get(cluster) != :alone,
      do: "no leader is known\n"
  end
end
