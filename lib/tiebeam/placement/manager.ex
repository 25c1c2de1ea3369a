defmodule Tiebeam.Placement.Manager do
  @moduledoc false
  # The per-node process of a ring or pool. It represents the node in the participants' process
  # group, holds the claims on the node's slots, and is the parent of each slot's *runner*, the
  # process that does the work. The slot reconciler in the NIF (`tiebeam_core::placement::keeper`)
  # makes the decisions. This process feeds it events and performs its actions.
  #
  # | item | name |
  # |---|---|
  # | process group, in the `:default` scope | `{:tiebeam, kind, name}`; metadata is a map: see `Tiebeam.Placement.Participant` |
  # | slot claim, of kind singleton | `{kind, name, slot}`; its value is `{manager, %{}}`. Without voters: see `Tiebeam.Placement.Eventual` |
  # | task, for `Tiebeam.Placement.View` | `{kind, name}` |
  #
  # A runner is linked to the manager, and receives `{:release, reason}` whenever it must stop. If
  # it times out, it is killed with its descendants.
  #
  # Admin requests are calls from any BEAM or Rust node: `:rebalance`, `:cordon`, `:uncordon`,
  # `:drain`, `{:pin, slot}`, `{:unpin, slot}`, `{:weight, n}` and `{:labels, map}`. The reply is
  # `:ok` or `{:error, reason}`. All except `:rebalance` change the node's advertised attributes,
  # which are lost when this process exits.

  use GenServer

  require Logger

  alias Tiebeam.{Descendants, Group, Native, Registry, Standalone, Table, Telemetry}
  alias Tiebeam.Placement.{Eventual, Keeper, Participant, Policy, Strong, View}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Ring.Follower
  alias Tiebeam.Server.Calls

  @enforce_keys [
                  :cluster,
                  :kind,
                  :name,
                  :slots,
                  :most,
                  :start,
                  :settle,
                  :start_timeout,
                  :release_timeout
                ] ++
                  [:lost_timeout, :max_restarts, :max_seconds, :metadata, :policy, :says]
  defstruct @enforce_keys ++ [claims: Strong, followers: 0, follower: nil]

  @typedoc """
  A manager's settings.

  - `slots` - the number of slots, or `:local` for a single slot that needs no claim.
  - `claims` - the claim backend: `Strong` or `Eventual`.
  - `start` - starts a slot's runner with a token, linked to the caller, without waiting for user
    code. The runner sends `{:started, self()}` when it is ready.
  - `says` - the node's initial attributes, which are advertised together with `metadata`.
  - `follower` - starts a `Tiebeam.Ring.Follower`, if slots have `followers`.
  """
  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          kind: :ring | :pool,
          name: Registry.name(),
          slots: pos_integer | :local,
          most: pos_integer,
          start: (slot :: non_neg_integer, token :: pos_integer | nil -> pid),
          settle: non_neg_integer,
          start_timeout: timeout,
          release_timeout: non_neg_integer,
          lost_timeout: non_neg_integer,
          max_restarts: non_neg_integer,
          max_seconds: pos_integer,
          metadata: map,
          policy: Policy.t(),
          says: Participant.t(),
          claims: module,
          followers: non_neg_integer,
          follower: (-> pid) | nil
        }

  defmodule State do
    @moduledoc false
    # - `slots`: `{runner, part}` by slot number. `part` is `:open` while the runner accepts
    #   calls, then `:failing` or `{:released, reason}`. `runners` is the reverse map.
    # - `tenures`: each slot's telemetry span.
    # - `asked`: pending claim requests, by reference. `calls`: callers of admin requests, by id.
    # - `says`: this node's advertised attributes.
    # - `server`: the cluster server and its monitor.
    # - `workers`: workers reported by runners, which must be in a process group.
    # - `why`: the cause of the current reconciler event. `failed`: the exit reason.
    # - `cordoned?`: whether an operator cordoned this node. It also advertises itself as cordoned
    #   for other reasons.
    @enforce_keys [:manager, :says]
    defstruct @enforce_keys ++
                [
                  :keeper,
                  :server,
                  :follower,
                  :why,
                  asked: %{},
                  slots: %{},
                  runners: %{},
                  workers: %{}
                ] ++
                [
                  tenures: %{},
                  calls: %{},
                  call: 0,
                  failed: :normal,
                  ended?: false,
                  cordoned?: false
                ]
  end

  @doc """
  Returns the child specification for `module`, whose `start_link/1` starts a manager. It allows a
  graceful shutdown.
  """
  @spec child_spec(module, keyword) :: Supervisor.child_spec()
  def child_spec(module, options) do
    %{
      id: {module, options[:cluster], options[:name]},
      start: {module, :start_link, [options]},
      type: :supervisor,
      shutdown: :infinity
    }
  end

  @doc """
  Starts a manager, linked to the caller. Returns `{:already_started, pid}` if this node has one
  of the same kind and name.
  """
  @spec start_link(t) :: GenServer.on_start()
  def start_link(%__MODULE__{} = manager) do
    case of_this_node(manager.cluster, manager.kind, manager.name) do
      nil ->
        __MODULE__
        |> GenServer.start_link(manager)
        |> Standalone.await(fn _pid -> ready?(manager) end)

      pid ->
        {:error, {:already_started, pid}}
    end
  end

  # Whether a ring on a node without peers owns all the partitions that it can get.
  defp ready?(%{cluster: cluster, kind: kind, name: name, slots: slots, policy: policy} = manager) do
    kind == :pool or (manager.claims == Strong and Standalone.check(cluster) != :ok) or
      not eligible?(cluster, name, policy, %{node() => manager.says}) or
      map_size(holders(cluster, kind, name, slots)) == slots
  end

  @doc """
  Returns the error of `Tiebeam.Standalone.check/1` if the local ring or pool needs the Raft
  group, so that callers fail fast instead of waiting for an owner.
  """
  @spec check_quorum(Tiebeam.name(), :ring | :pool, Registry.name()) :: :ok | {:error, term}
  def check_quorum(cluster, kind, name) do
    with {:error, _reason} = error <- Standalone.check(cluster) do
      manager = of_this_node(cluster, kind, name)
      if manager != nil and GenServer.call(manager, :needs_quorum?), do: error, else: :ok
    end
  end

  # ---- non-blocking table reads

  @doc "Returns the local manager, or `nil`."
  @spec of_this_node(Tiebeam.name(), :ring | :pool, Registry.name()) :: pid | nil
  def of_this_node(cluster, kind, name) do
    case Table.Managers.get(cluster, kind, name) do
      {pid, _policy} -> if Process.alive?(pid), do: pid
      nil -> nil
    end
  end

  @doc "Returns the local manager's policy, or one that allows all nodes if there is no manager."
  @spec policy(Tiebeam.name(), :ring | :pool | :singleton, Registry.name()) :: Policy.t()
  def policy(cluster, kind, name) do
    case Table.Managers.get(cluster, kind, name) do
      {_pid, policy} -> policy
      nil -> %Policy{}
    end
  end

  @doc """
  Returns all managers with their metadata, skipping those whose metadata is not a plain map.
  """
  @spec all(Tiebeam.name(), :ring | :pool | :singleton, Registry.name()) :: [{pid, map}]
  def all(cluster, kind, name) do
    for {pid, meta} <- Group.lookup(cluster, group(kind, name)), plain_map?(meta), do: {pid, meta}
  end

  @doc "Like `Enum.find_value/2` over the metadata of `all/3`, but reads only what it needs."
  @spec find_value(Tiebeam.name(), :ring | :pool, Registry.name(), (map -> value)) :: value | nil
        when value: term
  def find_value(cluster, kind, name, fun),
    do: Group.find_value(cluster, group(kind, name), &(plain_map?(&1) && fun.(&1)))

  defp plain_map?(term), do: is_map(term) and not is_struct(term)

  @doc "Returns the nodes that can take slots, sorted."
  @spec nodes(Tiebeam.name(), :ring | :pool, Registry.name()) :: [node]
  def nodes(cluster, kind, name) do
    for({pid, meta} <- all(cluster, kind, name), meta[:draining] != true, do: node(pid))
    |> Enum.sort()
    |> Enum.dedup()
  end

  @doc "Returns the holder of a slot and its token, or `nil`."
  @spec holder(Tiebeam.name(), :ring | :pool, Registry.name(), non_neg_integer) ::
          {pid, pos_integer} | nil
  def holder(cluster, kind, name, slot),
    do: Strong.holder(cluster, kind, name, slot) || Eventual.holder(cluster, kind, name, slot)

  @doc "Returns the holder of each assigned slot, by number. `slots` is the slot count."
  @spec holders(Tiebeam.name(), :ring | :pool, Registry.name(), non_neg_integer) :: %{
          non_neg_integer => pid
        }
  def holders(cluster, kind, name, slots) do
    with held when held == %{} <- Strong.holders(cluster, kind, name, slots),
         do: Eventual.holders(cluster, kind, name, slots)
  end

  @doc "Returns the managers' process group."
  def group(kind, name), do: {:tiebeam, kind, name}

  @doc "Returns the process group of a pool's workers."
  def workers(name), do: {:tiebeam, :workers, name}

  @doc "Returns the nodes that run a worker of the `away_from` pool."
  @spec avoided(Tiebeam.name(), Policy.t()) :: [node]
  def avoided(_cluster, %{away_from: nil}), do: []

  def avoided(cluster, %{away_from: pool}),
    do: cluster |> Group.members(workers(pool)) |> Enum.map(&node/1)

  @doc """
  Returns whether another node would claim the free slots of a ring without voters, or the free
  name of such a singleton.
  """
  @spec elsewhere?(Tiebeam.name(), :ring | :singleton, Registry.name()) :: boolean
  def elsewhere?(cluster, kind, name) do
    policy = policy(cluster, kind, name)

    others =
      for {node, says} <- View.participants(all(cluster, kind, name)),
          node != node(),
          # A singleton's standby advertises itself as cordoned only until it has discovered its
          # peers, and then claims the name.
          kind == :singleton or not says.cordoned,
          into: %{},
          do: {node, says}

    eligible?(cluster, name, policy, others)
  end

  # Whether the policy allows any participant to hold a slot, and therefore to follow one.
  defp eligible?(cluster, name, policy, participants) do
    view = View.new(name, 1, 1, policy, %{}, Map.drop(participants, avoided(cluster, policy)))
    Native.followers(view, 0, 1) != []
  end

  @doc "Returns the other eligible nodes, including cordoned ones."
  @spec peers(Tiebeam.name(), :ring, Registry.name()) :: [node]
  def peers(cluster, kind, name) do
    policy = policy(cluster, kind, name)

    others =
      cluster
      |> all(kind, name)
      |> View.participants()
      |> Map.drop([node() | avoided(cluster, policy)])

    if others == %{},
      do: [],
      else: Native.followers(View.new(name, 1, 1, policy, %{}, others), 0, map_size(others))
  end

  @doc "Drains the local manager. See `Tiebeam.Ring.drain/2`."
  @spec drain(Tiebeam.name(), :ring | :pool, Registry.name(), timeout) ::
          :ok | {:error, :not_started}
  def drain(cluster, kind, name, timeout) do
    case of_this_node(cluster, kind, name) do
      nil -> {:error, :not_started}
      pid -> GenServer.call(pid, :drain, timeout)
    end
  end

  @doc """
  Calls a pool or ring process, returning errors instead of exiting. Waits up to `timeout`
  milliseconds. `{:bad_request, why}` means that the process, for example on a Rust node, rejected
  the request type without handling it.
  """
  @spec ask(pid, request :: term, timeout :: non_neg_integer) ::
          {:ok, reply :: term}
          | {:error, :timeout | :noproc | {:down, reason :: term} | {:bad_request, why :: term}}
  def ask(pid, request, timeout) do
    case GenServer.call(pid, request, timeout) do
      {:error, {:bad_request, why}} -> {:error, {:bad_request, why}}
      reply -> {:ok, reply}
    end
  catch
    :exit, {:timeout, _call} -> {:error, :timeout}
    :exit, {:noproc, _call} -> {:error, :noproc}
    :exit, {reason, _call} -> {:error, {:down, reason}}
  end

  # ---- the process

  @impl true
  def init(manager) do
    # The manager must be scheduled ahead of the processes that it may have to kill, and must
    # observe its runners' exits.
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)

    # A node has one manager per name. This checks the table, because the group may not show a
    # duplicate yet.
    with :ok <-
           Table.Managers.put_new(
             manager.cluster,
             manager.kind,
             manager.name,
             {self(), manager.policy}
           ),
         :ok <- if(manager.slots == :local, do: :ok, else: manager.claims.enrol(manager.cluster)) do
      {:ok, begin(%State{manager: manager, says: manager.says})}
    else
      {:error, pid} when is_pid(pid) -> {:stop, {:already_started, pid}}
      {:error, reason} -> {:stop, reason}
    end
  end

  # Replies never block on the connection to a caller.
  @impl true
  def handle_call({:ring_call, slot, _key, _request} = request, from, state) do
    case state.slots do
      %{^slot => {runner, :open}} ->
        send(runner, {:"$gen_call", from, request})
        {:noreply, state}

      _ ->
        refuse(from, slot, state)
        {:noreply, state}
    end
  end

  def handle_call(:needs_quorum?, from, %{manager: manager} = state) do
    Calls.send_reply(from, manager.claims == Strong and manager.slots != :local)
    {:noreply, state}
  end

  def handle_call(request, from, state) do
    if order = order(request) do
      state |> ordered(order, from) |> continue()
    else
      Calls.send_reply(from, {:error, {:bad_request, request}})
      {:noreply, state}
    end
  end

  defp refuse(from, slot, state),
    do: Calls.send_reply(from, {:error, {:not_owner, other(state, slot)}})

  # Converts an admin request to the reconciler's form, or returns `nil`.
  defp order(order) when order in [:rebalance, :cordon, :uncordon, :drain], do: order

  defp order({what, slot} = order) when what in [:pin, :unpin] and slot in 0..0xFFFFFFFF,
    do: order

  defp order({:weight, weight} = order), do: if(Participant.weight?(weight), do: order)

  defp order({:labels, labels}),
    do: if(Participant.labels?(labels), do: {:labels, Map.to_list(labels)})

  defp order(_request), do: nil

  defp ordered(%{call: call} = state, order, from) do
    state =
      if order in [:cordon, :uncordon], do: %{state | cordoned?: order == :cordon}, else: state

    tell(
      %{state | call: call + 1, calls: Map.put(state.calls, call, from)},
      {:ordered, order, call}
    )
  end

  @impl true
  def handle_cast({:ring_cast, slot, _key, _request} = request, state) do
    with %{^slot => {runner, :open}} <- state.slots, do: send(runner, {:"$gen_cast", request})
    {:noreply, state}
  end

  def handle_cast(:rebalance, state), do: state |> ordered(:rebalance, nil) |> continue()
  def handle_cast(_request, state), do: {:noreply, state}

  @impl true
  def handle_info({:timeout, _timer, :wake}, state), do: state |> tell(:woke) |> continue()

  def handle_info(:changed, state), do: state |> tell(:changed) |> continue()

  def handle_info({asked, answer}, %{asked: questions} = state)
      when is_map_key(questions, asked) do
    {question, questions} = Map.pop!(questions, asked)
    event = state.manager.claims.answered(question, answer)
    %{state | asked: questions} |> tell(event, answer) |> continue()
  end

  def handle_info({:started, runner}, %{runners: runners} = state)
      when is_map_key(runners, runner),
      do: state |> tell({:started, runners[runner]}) |> continue()

  # The runner's work fails on this node, so another node should try.
  def handle_info({:hand_on, runner}, %{runners: runners} = state)
      when is_map_key(runners, runner),
      do: state |> tell({:hand_on, runners[runner]}) |> continue()

  # The runner is about to exit on its own, and accepts no more calls.
  def handle_info({:failing, runner}, state) do
    send(runner, {:failing, :noted})
    {:noreply, close(state, state.runners[runner], :failing)}
  end

  def handle_info({:worker, worker, metadata}, state) do
    workers = Map.filter(state.workers, fn {pid, _} -> Process.alive?(pid) end)
    state = join_workers(%{state | workers: Map.put(workers, worker, {:to_join, metadata})})
    if told?(state), do: {:noreply, state}, else: state |> tell({:published, false}) |> continue()
  end

  def handle_info({:tiebeam, _cluster, {:lost, :singleton, {_kind, _name, slot}, token}}, state),
    do: state |> tell({:lost, slot, token}) |> continue()

  def handle_info(
        {:tiebeam, _cluster, {:lost, :default, {:tiebeam, _kind, _name, slot}, _kept}},
        state
      ),
      do: state |> tell({:lost, slot, Eventual.token()}) |> continue()

  # The restarted server may also have lost the group memberships.
  def handle_info({:DOWN, monitor, :process, pid, _reason}, %{server: {pid, monitor}} = state) do
    workers =
      Map.new(state.workers, fn {worker, {_joined, metadata}} ->
        {worker, {:to_join, metadata}}
      end)

    events = state.manager.claims.server_gone(Map.values(state.asked))
    state = %{state | server: nil, asked: %{}, workers: workers}
    events |> Enum.reduce(state, &tell(&2, &1)) |> continue()
  end

  def handle_info({:EXIT, follower, reason}, %{follower: follower} = state) do
    name = inspect(state.manager.name)
    log(state, "the follower of the ring #{name} exited: #{Exception.format_exit(reason)}")
    %{state | follower: nil} |> tell(:follower_ended, {:follower_ended, reason}) |> continue()
  end

  def handle_info({:EXIT, runner, reason}, %{runners: runners} = state)
      when is_map_key(runners, runner) do
    {slot, runners} = Map.pop!(runners, runner)
    {{^runner, part}, slots} = Map.pop!(state.slots, slot)

    unless match?({:released, _why}, part) and reason in [:shutdown, :normal, :killed],
      do: log(state, "#{describe(state, slot)} exited: #{Exception.format_exit(reason)}")

    why = with({:released, why} <- part, do: why, else: (_ -> {:exit, reason}))

    %{state | runners: runners, slots: slots}
    |> finish(slot, why)
    |> tell({:ended, slot}, {:runner_ended, slot, reason})
    |> continue()
  end

  def handle_info(_message, state), do: {:noreply, state}

  defp continue(%{ended?: true} = state), do: {:stop, state.failed, state}
  defp continue(state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state), do: state |> tell(:stop) |> farewell()

  # Waits until all runners have exited and all claims are released. The reconciler enforces the
  # timeout.
  #
  # Calls still arrive while this process leaves its group. Rejecting them tells the callers that
  # they were not handled, so they retry with the next owner.
  defp farewell(%{ended?: true} = state) do
    receive do
      {:"$gen_call", from, {:ring_call, slot, _key, _request}} ->
        refuse(from, slot, state)
        farewell(state)
    after
      0 -> :ok
    end
  end

  defp farewell(state) do
    receive do
      {:"$gen_call", from, request} -> request |> handle_call(from, state) |> next() |> farewell()
      message when is_tuple(message) -> message |> handle_info(state) |> next() |> farewell()
    end
  end

  defp next({:noreply, state}), do: state
  defp next({:stop, _reason, state}), do: state

  # ---- the reconciler

  defp begin(%{manager: manager} = state) do
    {:ok, name} = Name.encode({manager.kind, manager.name})

    settings = %{
      name: name,
      slots: if(manager.slots == :local, do: 1, else: manager.slots),
      most: manager.most,
      sharing: sharing(manager),
      policy: Policy.native(manager.policy),
      participant: Participant.native(node(), %{state.says | cordoned: state.cordoned?}),
      followers: manager.followers,
      settle: Standalone.settle(manager.settle),
      start_timeout: if(manager.start_timeout != :infinity, do: manager.start_timeout),
      release_timeout: manager.release_timeout,
      lost_timeout: manager.lost_timeout,
      max_restarts: min(manager.max_restarts, 0xFFFFFFFF),
      max_seconds: manager.max_seconds
    }

    tell(%{state | keeper: Keeper.new(settings)}, :woke)
  end

  defp sharing(%{slots: :local}), do: :local

  # Callers wait while a partition has no owner. Without voters, two eager nodes could both get
  # it.
  defp sharing(%{kind: :ring, claims: Strong}), do: :eager
  defp sharing(_manager), do: :spread

  defp tell(state, event, why \\ nil), do: Keeper.tell(state, event, why, &renew/1, &carry_out/2)

  # A new NIF starts without slots.
  defp renew(state) do
    for {runner, _slot} <- state.runners, do: Descendants.kill(runner)
    state = state.runners |> Map.values() |> Enum.reduce(state, &finish(&2, &1, :lost))
    begin(%{state | slots: %{}, runners: %{}, asked: %{}})
  end

  # Performs an action, and returns the resulting events.
  defp carry_out(:look, state), do: {see(state), state}

  defp carry_out({:publish, says}, state) do
    state = %{state | says: Participant.of_native(says)} |> watch_server() |> join_workers()
    joined? = state.server != nil and join(state)
    {[{:published, joined? and told?(state)}], state}
  end

  defp carry_out({what, _slot, _, _} = action, state) when what in [:claim, :give_back] do
    {asked, question} = ask(state, action)
    {[], %{state | asked: Map.put(state.asked, asked, question)}}
  end

  defp carry_out({:start, slot, token}, state) do
    # A token that was not granted through Raft is useless for fencing.
    token = if state.manager.claims == Strong, do: token
    runner = state.manager.start.(slot, token)
    slots = Map.put(state.slots, slot, {runner, :open})
    tenures = Map.put(state.tenures, slot, begin_tenure(state.manager, slot, token))
    {[], %{state | slots: slots, runners: Map.put(state.runners, runner, slot), tenures: tenures}}
  end

  defp carry_out({:release, slot, :balance}, state),
    do: carry_out({:release, slot, :rebalance}, state)

  defp carry_out({:release, slot, reason}, state) do
    state = withdraw_workers(state)
    with %{^slot => {runner, _part}} <- state.slots, do: send(runner, {:release, reason})
    {[], close(state, slot, {:released, reason})}
  end

  defp carry_out({:kill, slot, ending?}, state) do
    doing = if ending?, do: "stopping", else: "starting"
    log(state, "#{describe(state, slot)} was killed: timed out while #{doing}")
    with %{^slot => {runner, _part}} <- state.slots, do: Descendants.kill(runner)
    {[], state}
  end

  defp carry_out({:follow, []}, %{follower: nil} = state), do: {[], state}

  defp carry_out({:follow, slots}, state) do
    follower = state.follower || state.manager.follower.()
    Follower.follow(follower, slots)
    {[], %{state | follower: follower}}
  end

  defp carry_out({:answer, call, answer}, state) do
    {from, calls} = Map.pop(state.calls, call)
    if from, do: Calls.send_reply(from, if(answer == :ok, do: :ok, else: {:error, answer}))
    {[], %{state | calls: calls}}
  end

  defp carry_out(:warn_unlike, state) do
    log(
      state,
      "partition count mismatch: no partitions move until all nodes use the same count"
    )

    {[], state}
  end

  defp carry_out({:warn_denied, slot}, state) do
    log(state, "failed to claim #{describe(state, slot)}: #{inspect(state.why)}")
    {[], state}
  end

  defp carry_out(:give_up, state), do: {[], %{state | failed: {:shutdown, state.why}}}

  defp carry_out(:withdraw, state) do
    stop_follower(state)
    leave(state)
    {[], %{state | follower: nil}}
  end

  # The runners must not outlive the claims.
  defp carry_out(:end, state) do
    for {runner, _slot} <- state.runners, do: Descendants.kill(runner)
    state = state.runners |> Map.values() |> Enum.reduce(state, &finish(&2, &1, :shutdown))
    {[], %{state | ended?: true}}
  end

  # ---- the groups

  defp watch_server(%{server: nil, manager: %{cluster: cluster} = manager} = state) do
    case Keeper.watch_server(cluster) do
      nil ->
        state

      server ->
        # The cluster may have been restarted, with a new table.
        Table.Managers.put_new(cluster, manager.kind, manager.name, {self(), manager.policy})
        confirm(%{state | server: server})
    end
  rescue
    # The cluster has stopped too.
    ArgumentError -> state
  end

  defp watch_server(state), do: state

  # A restarted cluster has lost this process's names.
  defp confirm(%{manager: %{claims: Eventual}} = state) do
    asked =
      for slot <- Map.keys(state.slots), into: state.asked do
        {asked, {:claim, slot}} = ask(state, {:claim, slot, 0, false})
        {asked, {:confirm, slot}}
      end

    %{state | asked: asked}
  end

  defp confirm(state), do: state

  defp ask(%{manager: manager, server: server}, action),
    do: manager.claims.ask(action, manager.cluster, server, manager.kind, manager.name)

  # Joins the group with the node's attributes. Returns whether that succeeded, or is unnecessary
  # because the node has left.
  defp join(%{manager: manager, says: says}) do
    metadata = Map.merge(manager.metadata, Participant.metadata(says))
    group = group(manager.kind, manager.name)

    join = fn ->
      Group.join(manager.cluster, group, self(), metadata) in [:ok, {:error, :left}]
    end

    Table.served(false, join)
  end

  # Callers must not find a worker that is about to stop. A node has at most one.
  defp withdraw_workers(%{workers: workers} = state) when workers == %{}, do: state

  defp withdraw_workers(state) do
    Table.served(state, fn ->
      for {worker, {:joined, _metadata}} <- state.workers,
          do: Group.leave(state.manager.cluster, workers(state.manager.name), worker)

      %{state | workers: %{}}
    end)
  end

  defp join_workers(state) do
    %{cluster: cluster, name: name} = state.manager

    workers =
      for {worker, {:to_join, metadata}} <- state.workers, into: state.workers do
        joined =
          Table.served(:later, fn -> Group.join(cluster, workers(name), worker, metadata) end)

        # A node that has left has no peers to notify. All workers rejoin with its next server.
        {worker, {if(joined in [:ok, {:error, :left}], do: :joined, else: :to_join), metadata}}
      end

    %{state | workers: workers}
  end

  defp told?(state), do: Enum.all?(state.workers, &match?({_worker, {:joined, _metadata}}, &1))

  defp leave(state) do
    %{cluster: cluster, kind: kind, name: name} = state.manager

    # If the server is gone, the membership is gone with it.
    Table.served(:ok, fn ->
      Table.Managers.delete(cluster, kind, name, self())
      Group.leave(cluster, group(kind, name), self())
    end)
  end

  # ---- the tables

  # Reads the tables, which may be missing while there is no server.
  defp see(%{manager: %{cluster: cluster, kind: kind, name: name, policy: policy}} = state) do
    members = all(cluster, kind, name)
    participants = members |> View.participants() |> Map.drop(avoided(cluster, policy))
    participants = for {node, says} <- participants, do: Participant.native(node, says)
    {led?, able?} = {state.manager.claims.led?(cluster), state.manager.claims.able?(cluster)}
    [{:seen, participants, held(state), led?, able?, alike?(members, state)}]
  rescue
    ArgumentError -> []
  end

  defp held(%{manager: %{claims: claims} = manager} = state) do
    # A server that exited before replying may have registered a name for this process. That name
    # is unused, and can be claimed again.
    unused? = fn slot, pid ->
      claims == Eventual and pid == self() and not is_map_key(state.slots, slot)
    end

    holders = claims.holders(manager.cluster, manager.kind, manager.name, manager.slots)
    for {slot, pid} <- holders, not unused?.(slot, pid), do: {slot, node(pid)}
  end

  # Nodes with different partition counts would map a key to different owners.
  defp alike?(participants, %{manager: %{metadata: %{partitions: partitions}}}),
    do:
      Enum.all?(participants, fn {_pid, meta} ->
        Map.get(meta, :partitions, partitions) == partitions
      end)

  defp alike?(_participants, _state), do: true

  # ---- runners

  # Stops forwarding calls to a runner.
  defp close(state, slot, part) do
    case state.slots do
      %{^slot => {runner, _part}} -> %{state | slots: Map.put(state.slots, slot, {runner, part})}
      _ -> state
    end
  end

  defp begin_tenure(%{kind: :ring} = manager, slot, token) do
    metadata = %{cluster: manager.cluster, ring: manager.name, partition: slot, token: token}
    Telemetry.begin([:ring, :partition], metadata)
  end

  defp begin_tenure(%{kind: :pool} = manager, slot, token) do
    metadata = %{cluster: manager.cluster, pool: manager.name, slot: slot, token: token}
    Telemetry.begin([:pool, :worker], metadata)
  end

  defp finish(state, slot, reason) do
    {tenure, tenures} = Map.pop!(state.tenures, slot)
    Telemetry.finish(tenure, reason)
    %{state | tenures: tenures}
  end

  defp stop_follower(%{follower: nil}), do: :ok

  defp stop_follower(%{follower: follower} = state) do
    GenServer.stop(follower, :shutdown, state.manager.release_timeout)
  catch
    :exit, _reason -> Process.exit(follower, :kill)
  end

  defp other(state, slot) do
    case holder(state.manager.cluster, state.manager.kind, state.manager.name, slot) do
      {pid, _token} when node(pid) != node() -> node(pid)
      _ -> nil
    end
  rescue
    ArgumentError -> nil
  end

  defp log(state, text), do: Logger.warning("#{inspect(state.manager.cluster)}: #{text}")

  defp describe(%{manager: %{kind: :ring} = manager}, slot),
    do: "partition #{slot} of the ring #{inspect(manager.name)}"

  defp describe(%{manager: manager}, slot),
    do: "worker #{slot} of the pool #{inspect(manager.name)}"
end
