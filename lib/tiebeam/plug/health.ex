defmodule Tiebeam.Plug.Health do
  @moduledoc """
  Serves this node's checks and metrics over HTTP.

  In a Phoenix endpoint, or any other `Plug.Builder` pipeline, serve the check that routes traffic:

      use Phoenix.Endpoint, otp_app: :my_app
      use Tiebeam.Plug.Health, cluster: MyApp.Cluster, at: "/cluster", only: [:serving]

  With `use`, the check responds before every plug of the module, so `:force_ssl` cannot redirect
  it. The module is also an ordinary plug:

      forward "/cluster", Tiebeam.Plug.Health, cluster: MyApp.Cluster, members: 2

  | path | response | for |
  |---|---|---|
  | `/serving` | 200 from when this node has joined its cluster until it shuts down | load balancers and readiness probes |
  | `/health` | 200 unless this node is overloaded, cannot use its Raft group, has work that keeps failing or a state machine that does not run, or sees children whose code is missing | alerts |
  | `/ready` | 200 if this node can take work, and the next node may restart | restart scripts |
  | `/metrics` | `Tiebeam.Metrics.prometheus/1` | Prometheus |

  A check that fails responds with 503 and the reasons. [Monitoring](monitoring.md#checks) says how
  to use each. The paths are unauthenticated, and all but `/serving` can reveal node names.
  `Tiebeam.Plug` serves them with the status page, behind your own authentication.

  Neither Plug nor Phoenix is a dependency: only `call/2` needs `Plug.Conn`. With any other
  server, use `answer/2`.

  ## When a node gets traffic

  A starting node passes [`/serving`](monitoring.md#when-a-node-gets-traffic) after this wait:

  | the cluster | the starting node | `/serving` passes |
  |---|---|---|
  | has a quorum | joins the Raft group | once the node has caught up with the Raft log, and has [its vote](raft.md#when-a-node-joins) if a vote is due. A voter also waits up to a minute to reach the voters that its leader reaches |
  | has a quorum | has another group's data, and cannot join | not while all its peers run. If a peer is down, the check passes after a minute, so that the rollout can bring that peer back |
  | has no Raft group yet | is among the first nodes | after the [bootstrap](bootstrap.md), or after a minute if it awaits only nodes that are down |
  | has no quorum, or waits for its witness | resumes from its data directory, or has a name that the Raft group knows | 10 s after the node has connected to its running peers |
  | has no quorum, or waits for its witness | is new, and all its peers are waiting too, as after a restart of all nodes | 10 s after the node has connected to its peers |
  | has no quorum, or waits for its witness | is new, and its peers are down or have no data, as in the rollback of a release that keeps crashing | after a minute at most, even without a Raft group. The next new nodes wait 5 s |
  | has no quorum, or waits for its witness | is new, and a peer with the data still serves | only when the quorum or the witness is back, so that the rollout does not stop that peer. A [rollback](kubernetes.md#rollbacks) then needs an operator |
  | has a [witness](witness.md), and has lost all its nodes | finds that nobody renews the witness's record | within about 10 s |
  | has no voters | reaches a listed node that has joined | once the node has copied the registered names of the live members |
  | has no voters | is among the first nodes | once discovery, if used, lists the node or a connected node, and every listed node has replied. Nodes that are down or booting are not awaited |
  | has no voters | has another cluster ID than the nodes in its `join:` | never |
  | is running | cannot connect to any listed node, as with a wrong cookie, certificate or network policy | not while the node [waits for the listed nodes](bootstrap.md). With a data directory, with `expect: 1..3` or without voters, that wait has no time limit, so the rollout stops |

  A *listed* node is a node that discovery, `join:` or `voters:` names. In this table, *peers* are
  the nodes that the same rollout could stop: BEAM nodes for a BEAM node, and Rust nodes for a Rust
  node.

  A BEAM application counts as starting until its boot has finished, and as stopping once it
  receives SIGTERM. A Rust application reports that it is starting with `Node::set_starting`, and
  counts as stopping once it drains or leaves. A supervisor with `consistency: :eventual` also
  delays `/serving`, for at most a minute, until it has copied the list of children.

  ## Health and readiness

  **`/health`** fails, with a line for each reason, if the node:

  - is overloaded, or no longer participates in its cluster or Raft group;
  - sees no leader, and either no quorum of the voters or no majority of the last stable
    membership;
  - is in a Raft group that yields to another group, or has seen two groups working for 15 s;
  - is a Rust node that waits to restart failed work, or whose ring has a poisoned lock;
  - has a singleton, pool worker, ring partition or state machine that
    [keeps failing](monitoring.md#failing-work);
  - sees a child or partition, on any node, that
    [cannot start with its stored state](changing_children.md#a-state-that-cannot-be-read);
  - has suspended its work because the witness is unavailable;
  - sees a stored child, on any node, whose module, function or factory does not exist;
  - cannot use its Raft group for any other reason for 5 s, or has not joined after a minute.

  **`/ready`** means that the node can take work and the next node can restart. With voters, the
  node must have joined the Raft group, as in the first row of
  [the table above](#module-when-a-node-gets-traffic). So unlike `/serving`, this check keeps
  failing on a node that starts without a quorum. The check also fails if the node is overloaded,
  has a stalled disk, has stopped participating, or sees no majority, and if its Raft group
  yields.

  Other problems of the Raft group do not fail `/ready`, so check `/health` too before a restart.
  The plug's `members:` and `leader:` (Rust: `min_members`, `require_leader`) also require a
  number of live members, or a known leader. A Rust node with voters requires a leader by default.

  Whatever its status, `/ready` adds the line `singletons cannot run: ...` while the Raft group is
  unavailable on the node. `Tiebeam.health/1` returns the same reason, for which
  [Troubleshooting](troubleshooting.md) has remedies.

  ## Options

  - `:cluster` - the cluster name. Required.
  - `:at` - the path prefix, for use in a pipeline. Requests for other paths pass through. Without
    it, the plug acts as a `forward` target, and responds to other paths with 404. Required with
    `use`.
  - `:only` - the paths to serve. Default: `[:serving, :health, :ready, :metrics]`.
  - `:members` - the minimum number of alive members for `/ready`, including this node.
    Default: 1.
  - `:leader` - whether `/ready` requires a known leader. Default: `false`.
  """

  # Plug is not a dependency: an application that uses this plug has it.
  @compile {:no_warn_undefined, Plug.Conn}

  alias Tiebeam.{Arguments, Metrics, Table}
  alias Tiebeam.Status.Checks

  @paths [:serving, :health, :ready, :metrics]

  @defaults [cluster: nil, at: nil, only: @paths, members: 1, leader: false]

  @text "text/plain; charset=utf-8"

  @typedoc "The validated options."
  @type options :: map

  @typedoc "The response to a request for one of the paths."
  @type response :: {status :: 200 | 503, content_type :: String.t(), body :: String.t()}

  @doc false
  defmacro __using__(options) do
    quote do
      @tiebeam_health Tiebeam.Plug.Health.init(unquote(options))
      @before_compile Tiebeam.Plug.Health
    end
  end

  @doc false
  defmacro __before_compile__(env) do
    options = Module.get_attribute(env.module, :tiebeam_health)

    unless options.at,
      do:
        raise(
          ArgumentError,
          "use Tiebeam.Plug.Health requires the option :at, such as \"/cluster\""
        )

    quote do
      defoverridable call: 2

      def call(conn, options) do
        case Tiebeam.Plug.Health.call(conn, unquote(Macro.escape(options))) do
          ^conn -> super(conn, options)
          answered -> answered
        end
      end
    end
  end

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
      |> Arguments.check!(:only, "a list of #{inspect(@paths)}", &paths?/1)
      |> Arguments.check!(:at, "a path", &(&1 == nil or is_binary(&1)))

    at = options.at && String.split(options.at, "/", trim: true)
    %{options | at: at, only: Enum.map(options.only, &Atom.to_string/1)}
  end

  defp paths?(paths), do: is_list(paths) and Enum.all?(paths, &(&1 in @paths))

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
  @spec answer(options, [String.t()] | nil) :: response | nil
  def answer(options, [path]), do: if(path in options.only, do: check(options, path))
  def answer(_options, _other), do: nil

  defp check(options, "serving"), do: run_check(options, :serving)
  defp check(options, "health"), do: run_check(options, :health)
  defp check(options, "ready"), do: run_check(options, ready(options))

  defp check(options, "metrics") do
    if_running(options, fn ->
      {200, Metrics.content_type(), Metrics.prometheus(options.cluster)}
    end)
  end

  defp ready(options), do: {:ready, options.members, options.leader}

  defp run_check(%{cluster: cluster} = options, check) do
    if_running(options, fn ->
      {passes?, text} = Checks.run(cluster, check)
      {if(passes?, do: 200, else: 503), @text, text}
    end)
  end

  # The cluster may stop at any time. Its tables are empty during startup, which is slow with a
  # large data directory.
  defp if_running(%{cluster: cluster}, fun) do
    reason =
      if :ets.whereis(cluster) == :undefined,
        do: "the cluster #{inspect(cluster)} is not running on this node\n",
        else: "the cluster #{inspect(cluster)} is starting on this node\n"

    Table.if_running({503, @text, reason}, fun)
  end
end
