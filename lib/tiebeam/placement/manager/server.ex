defmodule Tiebeam.Placement.Manager.Server do
  @moduledoc false
  # The process of a `Tiebeam.Placement.Manager`. It feeds events to the slot reconciler, and
  # performs its actions.

  use GenServer

  import Tiebeam.Placement.Manager.State, only: [describe: 2, log: 2]

  alias Tiebeam.{Standalone, Table}
  alias Tiebeam.Placement.{Eventual, Manager, Participant, Policy, Reconciler, Strong}
  alias Tiebeam.Placement.Manager.{Admin, Groups, ImportWatch, Notices, Requests, Runners, State}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Ring.Follower

  # A stopping ring exits once no call has arrived for `@idle_timeout` milliseconds, which exceeds
  # the callers' retry delay, or after `@max_linger` milliseconds.
  @idle_timeout 50
  @max_linger 1_000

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
         :ok <- if(manager.slots == :local, do: :ok, else: manager.claims.init(manager.cluster)) do
      {:ok, start_reconciler(%State{manager: manager, attributes: manager.attributes})}
    else
      {:error, pid} when is_pid(pid) -> {:stop, {:already_started, pid}}
      {:error, reason} -> {:stop, reason}
    end
  end

  @impl true
  def handle_call({:ring_call, slot, _key, _request} = request, from, state) do
    requests =
      case state.slots do
        %{^slot => {runner, :open}} -> Requests.forward(state.requests, runner, request, from)
        _ -> Requests.refuse(state.requests, from, remote_owner(state, slot))
      end

    {:noreply, %{state | requests: requests}}
  end

  def handle_call(:needs_quorum?, from, %{manager: manager} = state),
    do: reply(state, from, manager.claims == Strong and manager.slots != :local)

  def handle_call(request, from, state) do
    case Admin.parse(request) do
      nil -> reply(state, from, {:error, {:bad_request, request}})
      _request when state.stopped? -> reply(state, from, {:error, :not_started})
      admin_request -> state |> admin_request(admin_request, from) |> continue()
    end
  end

  defp reply(state, from, reply),
    do: {:noreply, %{state | requests: Requests.reply(state.requests, from, reply)}}

  defp admin_request(state, request, from) do
    {event, state} = Admin.add(state, request, from)
    dispatch(state, event)
  end

  @impl true
  def handle_cast({:ring_cast, slot, _key, _request} = request, state) do
    with %{^slot => {runner, :open}} <- state.slots, do: send(runner, {:"$gen_cast", request})
    {:noreply, state}
  end

  def handle_cast(:rebalance, state), do: state |> admin_request(:rebalance, nil) |> continue()
  def handle_cast(_request, state), do: {:noreply, state}

  @impl true
  def handle_info({:timeout, _timer, :wake}, state), do: state |> dispatch(:woke) |> continue()

  def handle_info(:changed, state), do: state |> dispatch(:changed) |> continue()

  def handle_info({ref, reply}, %{pending: pending} = state)
      when is_map_key(pending, ref) do
    {request, pending} = Map.pop!(pending, ref)
    event = state.manager.claims.to_event(request, reply)
    %{state | pending: pending} |> dispatch(event, reply) |> continue()
  end

  def handle_info({{:reply, runner, number}, reply}, state),
    do: {:noreply, %{state | requests: Requests.complete(state.requests, runner, number, reply)}}

  def handle_info({event, runner}, %{runners: runners} = state)
      when event in [:started, :hand_on, :movable] and is_map_key(runners, runner),
      do: state |> dispatch({event, runners[runner]}) |> continue()

  def handle_info({:decline, runner}, state) when is_map_key(state.runners, runner) do
    slot = state.runners[runner]
    state |> Runners.reopen(slot) |> dispatch({:decline, slot}) |> continue()
  end

  def handle_info({:detach, runner}, state) when is_map_key(state.runners, runner),
    do: state |> Runners.detach(runner) |> dispatch({:ended, state.runners[runner]}) |> continue()

  def handle_info({:notice, key, item}, state) when state.manager.report != nil,
    do: {:noreply, %{state | notices: Notices.add(state.notices, key, item)}}

  def handle_info(:flush_notices, state),
    do: {:noreply, %{state | notices: Notices.flush(state.notices, state.manager.report)}}

  # The runner is about to exit on its own, and accepts no more calls.
  def handle_info({:failing, runner}, state) do
    send(runner, {:failing, :ack})
    {:noreply, Runners.put_status(state, state.runners[runner], :failing)}
  end

  def handle_info({:worker, worker, metadata}, state) do
    workers = Map.filter(state.workers, fn {pid, _} -> Process.alive?(pid) end)

    state =
      Groups.join_workers(%{state | workers: Map.put(workers, worker, {:to_join, metadata})})

    if Groups.workers_joined?(state),
      do: {:noreply, state},
      else: state |> dispatch({:published, false}) |> continue()
  end

  def handle_info({:tiebeam, _cluster, {:suspended, :singleton, {_, _, slot}, token}}, state),
    do: state |> Runners.notify(slot, :suspend) |> dispatch({:suspend, slot, token}) |> continue()

  def handle_info({:tiebeam, _cluster, {:resumed, :singleton, {_, _, slot}, token}}, state) do
    state
    |> Runners.notify(slot, {:resume, token})
    |> dispatch({:resume, slot, token})
    |> continue()
  end

  def handle_info({:tiebeam, _cluster, {:lost, :singleton, {_kind, _name, slot}, token}}, state),
    do: state |> dispatch({:lost, slot, token}) |> continue()

  def handle_info(
        {:tiebeam, _cluster, {:lost, :default, {:tiebeam, _kind, _name, slot}, _winner}},
        state
      ),
      do: state |> dispatch({:lost, slot, Eventual.token()}) |> continue()

  # The restarted server may also have lost the group memberships.
  def handle_info({:DOWN, monitor, :process, pid, _reason}, %{server: {pid, monitor}} = state) do
    workers =
      Map.new(state.workers, fn {worker, {_joined, metadata}} ->
        {worker, {:to_join, metadata}}
      end)

    if state.manager.claims == Strong, do: Runners.release_detached(state, :lost)
    events = state.manager.claims.handle_server_down(Map.values(state.pending))
    state = %{state | server: nil, pending: %{}, workers: workers}
    events |> Enum.reduce(state, &dispatch(&2, &1)) |> continue()
  end

  def handle_info({:EXIT, follower, reason}, %{follower: follower} = state) do
    name = inspect(state.manager.name)
    log(state, "the follower of the ring #{name} exited: #{Exception.format_exit(reason)}")
    %{state | follower: nil} |> dispatch(:follower_ended, {:follower_ended, reason}) |> continue()
  end

  def handle_info({:EXIT, runner, reason}, %{runners: runners} = state)
      when is_map_key(runners, runner) do
    slot = runners[runner]

    state
    |> Runners.exited(runner, reason)
    |> dispatch({:ended, slot}, {:runner_ended, slot, reason})
    |> continue()
  end

  def handle_info({:EXIT, runner, reason}, state) when is_map_key(state.detached, runner),
    do: {:noreply, state |> Runners.exited(runner, reason) |> Admin.finish_drain()}

  def handle_info({:DOWN, monitor, :process, _sender, _reason}, state),
    do: {:noreply, %{state | requests: Requests.sent(state.requests, monitor)}}

  def handle_info(message, state), do: {:noreply, ImportWatch.handle_info(state, message)}

  defp continue(%{stopped?: true} = state), do: {:stop, state.exit_reason, state}
  defp continue(state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state) do
    state = Runners.release_detached(%{state | stopping?: true}, :shutdown)
    state = state |> dispatch(:stop) |> await_runners()
    Notices.flush(state.notices, state.manager.report)
    Groups.leave(state)

    idle_timeout =
      if state.manager.kind == :ring and Node.list(:connected) != [], do: @idle_timeout, else: 0

    linger(state, idle_timeout, System.monotonic_time(:millisecond) + @max_linger)
  end

  # Waits until all runners have exited and all claims are released. The reconciler and the
  # detached runners enforce the timeouts.
  defp await_runners(state) when state.stopped? and state.detached == %{}, do: state

  defp await_runners(state) do
    receive do
      {:"$gen_call", from, request} -> handle_call(request, from, state)
      message -> handle_info(message, state)
    end
    |> next()
    |> await_runners()
  end

  # Calls arrive until all nodes have seen the released claims. A refusal makes the caller retry
  # with the next owner, whereas an exit leaves the outcome unknown.
  defp linger(state, idle_timeout, deadline) do
    remaining = deadline - System.monotonic_time(:millisecond)

    if remaining > 0 do
      receive do
        {:"$gen_call", from, request} ->
          request |> handle_call(from, state) |> next() |> linger(idle_timeout, deadline)

        {:DOWN, _monitor, :process, _pid, _reason} = down ->
          down |> handle_info(state) |> next() |> linger(idle_timeout, deadline)
      after
        if(Requests.sending?(state.requests), do: remaining, else: idle_timeout) -> :ok
      end
    end
  end

  defp next({:noreply, state}), do: state
  defp next({:stop, _reason, state}), do: state

  # ---- the reconciler

  defp start_reconciler(%{manager: manager} = state) do
    {:ok, name} = Name.encode({manager.kind, manager.name})

    settings = %{
      name: name,
      slots: if(manager.slots == :local, do: 1, else: manager.slots),
      most: manager.max_per_node,
      sharing: sharing(manager),
      supervising: manager.retain,
      policy: Policy.to_native(manager.policy),
      participant:
        Participant.to_native(node(), %{
          state.attributes
          | cordoned: state.cordoned?,
            pinned: state.pinned
        }),
      followers: manager.followers,
      settle: Standalone.settle_time(manager.settle),
      start_timeout: if(manager.start_timeout != :infinity, do: manager.start_timeout),
      release_timeout: manager.release_timeout,
      lost_timeout: manager.lost_timeout,
      max_restarts: min(manager.max_restarts, 0xFFFFFFFF),
      max_seconds: manager.max_seconds
    }

    dispatch(%{state | reconciler: Reconciler.new(settings)}, :woke)
  end

  defp sharing(%{slots: :local}), do: :local

  # Callers wait while a partition has no owner. Without voters, two eager nodes could both get
  # it.
  defp sharing(%{kind: :ring, claims: Strong}), do: :eager
  defp sharing(_manager), do: :spread

  defp dispatch(state, event, cause \\ nil),
    do: Reconciler.dispatch(state, event, cause, &reset/1, &perform/2)

  # A new NIF starts without slots.
  defp reset(state) do
    state = state |> Runners.release_detached(:lost) |> Runners.kill_all(:lost)
    start_reconciler(%{state | pending: %{}})
  end

  # Performs an action, and returns the resulting events.
  defp perform(:look, state), do: {Groups.snapshot(state), state}

  defp perform({:publish, attributes}, state) do
    state =
      %{state | attributes: Participant.from_native(attributes)}
      |> monitor_server()
      |> Groups.join_workers()

    joined? = state.server != nil and Groups.join(state)
    {[{:published, joined? and Groups.workers_joined?(state)}], state}
  end

  defp perform({operation, _slot, _, _} = action, state) when operation in [:claim, :give_back] do
    {ref, request} = request_claim(state, action)
    {[], %{state | pending: Map.put(state.pending, ref, request)}}
  end

  defp perform({:start, slot, token}, state), do: {[], Runners.start(state, slot, token)}
  defp perform({:kill, slot, stopping?}, state), do: {[], Runners.kill(state, slot, stopping?)}

  defp perform({:release, slot, reason}, state),
    do: {[], state |> Groups.withdraw_workers() |> Runners.release(slot, reason)}

  defp perform({:follow, []}, %{follower: nil} = state), do: {[], state}

  defp perform({:follow, slots}, state) do
    follower = state.follower || state.manager.follower.()
    Follower.follow(follower, slots)
    {[], %{state | follower: follower}}
  end

  defp perform({:answer, call, result}, state), do: {[], Admin.complete(state, call, result)}

  defp perform(:warn_unlike, state) do
    log(
      state,
      "partition count mismatch: no partitions move until all nodes use the same count"
    )

    {[], state}
  end

  defp perform({:warn_denied, slot}, state) do
    log(state, "failed to claim #{describe(state, slot)}: #{inspect(state.cause)}")
    {[], state}
  end

  defp perform(:give_up, state), do: {[], %{state | exit_reason: {:shutdown, state.cause}}}

  defp perform(:withdraw, state) do
    stop_follower(state)
    {[], %{state | follower: nil}}
  end

  # The runners must not outlive the claims.
  defp perform(:end, state), do: {[], Runners.kill_all(%{state | stopped?: true}, :shutdown)}

  # ---- the cluster server

  defp monitor_server(%{server: nil, manager: %{cluster: cluster} = manager} = state) do
    case Reconciler.monitor_server(cluster) do
      nil ->
        state

      server ->
        # The cluster may have been restarted, with a new table.
        Table.Managers.put_new(cluster, manager.kind, manager.name, {self(), manager.policy})
        %{state | server: server} |> confirm_claims() |> ImportWatch.start()
    end
  rescue
    # The cluster has stopped too.
    ArgumentError -> state
  end

  defp monitor_server(state), do: state

  # A restarted cluster has lost this process's names. A lost slot's would never be released.
  defp confirm_claims(%{manager: %{claims: Eventual}} = state) do
    pending =
      for {slot, {_runner, status}} <- state.slots,
          status != {:released, :lost},
          into: state.pending do
        {ref, {:claim, slot}} = request_claim(state, {:claim, slot, 0, false})
        {ref, {:confirm, slot}}
      end

    %{state | pending: pending}
  end

  defp confirm_claims(state), do: state

  defp request_claim(%{manager: manager, server: server}, action),
    do: manager.claims.request(action, server, manager)

  defp stop_follower(%{follower: nil}), do: :ok

  defp stop_follower(%{follower: follower} = state) do
    GenServer.stop(follower, :shutdown, state.manager.release_timeout)
  catch
    :exit, _reason -> Process.exit(follower, :kill)
  end

  defp remote_owner(state, slot) do
    case Manager.holder(state.manager.cluster, state.manager.kind, state.manager.name, slot) do
      {pid, _token} when node(pid) != node() -> node(pid)
      _ -> nil
    end
  rescue
    ArgumentError -> nil
  end
end
