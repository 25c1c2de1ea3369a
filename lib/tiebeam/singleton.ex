defmodule Tiebeam.Singleton do
  @moduledoc """
  Runs a child on one node of the cluster at a time, while the other nodes stand by.

      children = [
        {Tiebeam, name: MyApp.Cluster, voters: [:"a@h1", :"b@h2", :"c@h3"]},
        {Tiebeam.Singleton, cluster: MyApp.Cluster, name: "db", child: {MyApp.Db, []}}
      ]

  Start it on each node that may run the child. One of them holds the claim `name` and is *active*. The others are *passive*, and one
  takes over when the claim is released, or when the active node is gone for as long as the cluster's option `:session_ttl`. A Rust node
  that claims the same singleton is a standby like any other.

  Callers on any BEAM node reach the child by the singleton's name, while a BEAM node is active:

      {:ok, status} = Tiebeam.Singleton.call({MyApp.Cluster, "db"}, :status)

  `call/3` and `cast/3` wait while the child moves. The name `{:via, Tiebeam.Singleton, {cluster, name}}`
  works with all of OTP's functions, which exit during a move.

  ## What is promised

  At most one node is active at any instant, if the clocks of the nodes run at the same speed. A node becomes active only after it was
  granted the claim. It knows that the claim is lost before any other node can have it, and then *kills* the child, with all processes
  that the child started and is linked to. In an orderly case (a stop of the supervisor, `step_down/2`, a child that ended) the child is
  stopped first, as its `:shutdown` says, and then the claim is released.

  The token grows with each grant. A system that the child changes should refuse tokens that are less than the greatest one it has seen,
  because a message may arrive after its sender has ended.

  Taking over needs a majority of the voters. An active node that loses contact with the majority stops. `start_link/1` returns
  `{:error, {:no_group, text}}` if the cluster was started without `:voters` and `:expect`.

  ## Without voters

      {Tiebeam.Singleton, cluster: MyApp.Cluster, name: "db", child: {MyApp.Db, []}, promise: :eventual}

  With `promise: :eventual` no voters are needed, and there is always a node that may be active. The claim is a name as in
  `Tiebeam.Registry`. When the active node is killed, another one takes over within a tenth of a second. In exchange the child may run on
  more than one node:

  - during a split, on each side;
  - while the cluster's child is stopped on the active node: the singleton there goes on, so stop it as well if it is to move;
  - while the active node stops the child because it has left the cluster with `Tiebeam.leave/1`;
  - for a moment, when nodes start at the same time, or when a node needs longer than `:settle` to find the others.

  As soon as the nodes learn of each other, the one that became active first stays active, by the clocks of the nodes. The other one stops
  its child in good order and stands by again. There is no token: functions of the token get `nil`.

  This is also the form for a supervised child with a name of its own, `{:via, Tiebeam.Registry, ..}`. Directly below a supervisor such a
  child would keep the second node from booting, because its start fails where another node has the name.

  Use it for work that must not pause and does no harm when it is done twice, such as a cache or a poller. Use `promise: :strong` for work
  that must never be done twice. All nodes must give the same promise.

  ## Options

  - `:cluster`, `:name` - a name as in `Tiebeam.Registry`. Required.
  - `:child` - a child specification, `{module, argument}`, a module, or a function of the token that returns one of these. Its `:restart`
    is ignored: when the child ends for any reason, the node steps down, so that another one may try. Default: no child, if you only need
    the functions below.
  - `:promise` - `:strong` or `:eventual`. Default: `:strong`.
  - `:on_active` - a function of the token, called before the child is started. If it fails, the node steps down.
  - `:on_passive` - a function of the reason, called after the child has stopped, or failed to start: `:lost` (another node has the claim),
    `:step_down`, `:shutdown`, or `{:exit, reason}` of the child. Except after `:lost`, the claim is released afterwards.
  - `:cooldown` - for how many milliseconds a node that stepped down does not try to become active again. Default: 5,000.
  - `:settle` - only with `promise: :eventual`: for how many milliseconds a node that has just started must see no node come or go before
    it may become active. Default: 1,000.
  - `:metadata` - a term that other nodes see with the claim. Default: `nil`.

  An example with a cluster of one node, and without a child:

      iex> me = self()
      iex> {:ok, singleton} =
      ...>   Tiebeam.Singleton.start_link(cluster: MyApp.Cluster, name: "db", on_active: &send(me, {:active, &1}))
      iex> token = receive do: ({:active, token} -> token)
      iex> Tiebeam.Singleton.status(singleton)
      {:active, token}
      iex> GenServer.stop(singleton)
      :ok
  """

  import Kernel, except: [send: 2]

  alias Tiebeam.{Arguments, Gate, Group, Leader, Registry, Standalone, Table}
  alias Tiebeam.Singleton.{Eventual, Standby, Strong}

  @defaults [
    cluster: nil,
    name: nil,
    child: nil,
    promise: :strong,
    on_active: nil,
    on_passive: nil,
    cooldown: 5_000,
    settle: 1_000,
    metadata: nil
  ]

  @doc """
  Starts a singleton's process, linked to the caller. The options are listed
  [above](#module-options). On a node that [cannot have peers](deploying.md), waits up to five
  seconds until the child has started.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options =
      options
      |> Arguments.options!(@defaults)
      |> Arguments.cluster!()
      |> Arguments.check!([:cooldown, :settle], "milliseconds", &milliseconds?/1)

    unless options.promise in [:strong, :eventual] do
      raise ArgumentError,
            "the option :promise is :strong or :eventual, got: #{inspect(options.promise)}"
    end

    if options.name == nil, do: raise(ArgumentError, "the option :name is required")

    with {:error, reason} <- Registry.validate_name(claims(options.promise).key(options.name)),
         do: raise(ArgumentError, Registry.describe(reason))

    options
    |> Standby.start_link(claims(options.promise))
    |> Standalone.await(&ready?(options, &1))
  end

  # Whether a node without peers runs the child, or cannot run it.
  defp ready?(%{cluster: cluster, name: name, promise: promise}, standby) do
    (promise == :strong and Standalone.check(cluster) != :ok) or Standby.started?(standby) or
      match?({pid, _token} when pid != standby, holder(cluster, name))
  end

  defp milliseconds?(time), do: is_integer(time) and time in 0..86_400_000

  defp claims(:strong), do: Strong
  defp claims(:eventual), do: Eventual

  @doc "Returns the child specification. It has type `:supervisor`, so the shutdown takes as long as that of the child."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    %{
      id: {__MODULE__, options[:cluster], options[:name]},
      start: {__MODULE__, :start_link, [options]},
      type: :supervisor
    }
  end

  @doc """
  Returns the active node and its token, or `nil`, as far as this node knows. Reads a table and never waits.
  """
  @spec whereis(Tiebeam.name(), Registry.name()) :: {node, Leader.token() | nil} | nil
  def whereis(cluster, name) do
    with {pid, token} <- holder(cluster, name), do: {node(pid), token}
  end

  defp holder(cluster, name), do: Strong.holder(cluster, name) || Eventual.holder(cluster, name)

  @doc "Returns whether a singleton's process on this node is active. Blocks for the time of a call."
  @spec status(GenServer.server()) :: {:active, Leader.token() | nil} | :passive
  def status(singleton), do: GenServer.call(singleton, :status)

  @doc """
  Makes the active node passive, on whichever node it is called: the child is stopped in an orderly way, and then another node may take
  over. The node stands by again after its `:cooldown`. Returns when the claim has been released. Blocks for as long as the child takes to
  stop, at most `timeout` milliseconds, then exits like `GenServer.call/3`.

  Returns `{:error, :passive}` if no node is active, as far as this one knows.
  """
  @spec step_down(Tiebeam.name(), Registry.name(), timeout) :: :ok | {:error, :passive}
  def step_down(cluster, name, timeout \\ 30_000) do
    case holder(cluster, name) do
      {pid, token} -> GenServer.call(pid, {:step_down, token}, timeout)
      nil -> {:error, :passive}
    end
  end

  @typedoc """
  Why a call has no reply.

  - `:unavailable` - no child ran within the timeout. The request was not handled.
  - `{:no_group, text}` - this node has no name, so it cannot reach the voters.
  - `:timeout`, `{:down, reason}` - the child did not reply, or exited. It may have handled the
    request.
  - `{:bad_request, why}` - the child replied `{:error, {:bad_request, why}}`.
  """
  @type call_error ::
          {:no_group, String.t()} | :unavailable | :timeout | {:down, term} | {:bad_request, term}

  @doc """
  Calls the child like `GenServer.call/3`, on whichever BEAM node it runs.

  While the child moves or restarts, the call waits for the next process. It is sent again only if
  it was certainly not handled. The option `:timeout` covers all attempts; the default is 5,000
  milliseconds.
  """
  @spec call({Tiebeam.name(), Registry.name()}, request :: term, keyword) ::
          {:ok, reply :: term} | {:error, call_error}
  def call(singleton, request, options \\ []),
    do:
      Gate.Caller.call(
        finder(singleton),
        request,
        Arguments.options!(options, timeout: 5_000).timeout
      )

  @doc """
  Casts to the child like `GenServer.cast/2`, but waits like `call/3` until the child has the
  request in its mailbox. The child handles it before a graceful stop.
  """
  @spec cast({Tiebeam.name(), Registry.name()}, request :: term, keyword) ::
          :ok | {:error, call_error}
  def cast(singleton, request, options \\ []),
    do:
      Gate.Caller.cast(
        finder(singleton),
        request,
        Arguments.options!(options, timeout: 5_000).timeout
      )

  defp finder({cluster, name} = singleton) do
    fn _timeout ->
      child = cluster |> Group.lookup(children(name)) |> List.keyfind(whereis_name(singleton), 0)
      Gate.Caller.connected(child) || no_quorum(cluster, name)
    end
  end

  # Only a singleton with `promise: :eventual` has a manager, and it needs no quorum.
  defp no_quorum(cluster, name) do
    with nil <- Table.Managers.get(cluster, :singleton, name),
         {:error, _reason} = error <- Standalone.check(cluster),
         do: error,
         else: (_waits -> nil)
  end

  # ---- OTP's callbacks for `{:via, Tiebeam.Singleton, {cluster, name}}`. The child gets its name from this package, so it cannot register.

  @doc false
  @spec children(Registry.name()) :: Registry.name()
  def children(name), do: {:tiebeam, :child, name}

  @doc false
  @spec whereis_name({Tiebeam.name(), Registry.name()}) :: pid | :undefined
  def whereis_name({cluster, name}) do
    case Group.members(cluster, children(name)) do
      [] ->
        :undefined

      [child] ->
        child

      # Another child is about to be stopped.
      children ->
        Enum.find(
          children,
          hd(children),
          &match?({at, _token} when at == node(&1), whereis(cluster, name))
        )
    end
  end

  @doc false
  @spec send({Tiebeam.name(), Registry.name()}, message) :: message when message: term
  def send(name, message) do
    case whereis_name(name) do
      :undefined -> exit({:badarg, {name, message}})
      child -> Kernel.send(child, message)
    end
  end
end
