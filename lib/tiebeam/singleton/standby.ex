defmodule Tiebeam.Singleton.Standby do
  @moduledoc false
  # The per-node process of a `Tiebeam.Singleton`, passive or active. The slot reconciler in the
  # NIF decides when to claim, start and release. This process feeds it events and performs its
  # actions. `claims` is the claim backend.

  use GenServer

  require Logger

  alias Tiebeam.{Descendants, Standalone, Telemetry}
  alias Tiebeam.Placement.{Lease, Reconciler}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Server.Calls
  alias Tiebeam.Singleton.{Eventual, Runner}

  # - `runner`: the process that starts and stops the child.
  # - `status`: `:active`, `{:stopping, reason}`, or `:lost` if the child was killed. While the
  #   lease is unconfirmed: `{:suspended, pids}`, or `:interrupted` if the child had to be killed.
  # - `pending`: claim requests, by reference.
  # - `calls`: callers waiting for the reconciler's reply, by id.
  # - `server`: the cluster server and its monitor.
  # - `span`: the telemetry span of the active period.
  @enforce_keys [:options, :claims]
  defstruct @enforce_keys ++
              [:reconciler, :server, :token, :lease, :runner, :status, :cause, :span] ++
              [pending: %{}, calls: %{}, next_call_id: 0, stopped?: false, activated?: false]

  @doc "Starts the process with validated options, linked to the caller."
  @spec start_link(options :: map, claims :: module) :: GenServer.on_start()
  def start_link(options, claims),
    do: GenServer.start_link(__MODULE__, %__MODULE__{options: options, claims: claims})

  @doc "Returns whether the process has been active, and its child's start has finished."
  @spec started?(pid) :: boolean
  def started?(standby) do
    case GenServer.call(standby, :runner) do
      runner when is_pid(runner) -> Runner.await(runner) == :ok
      activated? -> activated?
    end
  end

  @impl true
  def init(%{options: options, claims: claims} = state) do
    # This process must be scheduled ahead of those that it may have to kill, and must observe its
    # child's exit.
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)

    case claims.init(options.cluster, options.name) do
      :ok -> {:ok, start_reconciler(state)}
      {:error, reason} -> {:stop, reason}
    end
  end

  defp start_reconciler(%{options: options} = state) do
    {:ok, name} = Name.encode(options.name)
    sharing = if options.promise == :eventual, do: :eventual, else: :standby
    # No release timeout: the runner honours the child's `:shutdown`, which may be unbounded.
    reconciler =
      Reconciler.new(%{
        name: name,
        sharing: {sharing, options.cooldown},
        settle: Standalone.settle_time(options.settle)
      })

    dispatch(%{state | reconciler: reconciler}, :woke)
  end

  @impl true
  def handle_call(:status, from, %{status: :active} = state),
    do: reply(from, {:active, fencing_token(state)}, state)

  def handle_call(:status, from, state), do: reply(from, :passive, state)

  def handle_call(:runner, from, state), do: reply(from, state.runner || state.activated?, state)

  # The caller cannot know the token.
  def handle_call({:step_down, _none}, from, %{options: %{promise: :eventual}} = state),
    do: {:noreply, step_down(state, state.token || 0, from)}

  def handle_call({:step_down, token}, from, state) when token in 0..0xFFFFFFFFFFFFFFFF,
    do: {:noreply, step_down(state, token, from)}

  def handle_call({:step_down, _token}, from, state), do: reply(from, {:error, :passive}, state)

  # The claim holder must not block on the connection to a caller.
  defp reply(from, reply, state) do
    Calls.send_reply(from, reply)
    {:noreply, state}
  end

  defp step_down(%{next_call_id: call} = state, token, from) do
    state = %{state | next_call_id: call + 1, calls: Map.put(state.calls, call, from)}
    dispatch(state, {:ordered, {:step_down, token}, call})
  end

  @impl true
  def handle_info({:timeout, _timer, :wake}, state), do: {:noreply, dispatch(state, :woke)}
  def handle_info(:changed, state), do: {:noreply, dispatch(state, :changed)}

  def handle_info({ref, reply}, %{pending: pending} = state)
      when is_map_key(pending, ref) do
    {request, pending} = Map.pop!(pending, ref)
    {:noreply, handle_reply(%{state | pending: pending}, request, reply)}
  end

  def handle_info({:tiebeam, _cluster, {:lost, :singleton, _name, token}}, state),
    do: {:noreply, dispatch(state, {:lost, 0, token})}

  def handle_info({:tiebeam, _cluster, {:suspended, :singleton, _name, token}}, state),
    do: {:noreply, state |> suspend() |> dispatch({:suspend, 0, token})}

  def handle_info({:tiebeam, _cluster, {:resumed, :singleton, _name, token}}, state),
    do: {:noreply, state |> resume(token) |> dispatch({:resume, 0, token})}

  # Another node's registration won, after a netsplit or a race.
  def handle_info({:tiebeam, _cluster, {:lost, :default, _name, _winner}}, state),
    do: {:noreply, handle_lost(state)}

  # Without the server, a lost claim would go unreported, and the next local core does not know
  # the claim.
  def handle_info({:DOWN, monitor, :process, pid, _reason}, %{server: {pid, monitor}} = state),
    do: {:noreply, dispatch(%{state | server: nil, pending: %{}}, :server_gone)}

  def handle_info({:EXIT, runner, reason}, %{runner: runner, status: status} = state) do
    with {:suspended, pids} <- status, do: Enum.each(pids, &Process.exit(&1, :kill))
    if status == :lost, do: notify_passive(state), else: report(state, reason)
    Telemetry.stop_span(state.span, stop_reason(status, reason))
    {:noreply, dispatch(%{state | runner: nil, status: nil, token: nil}, {:ended, 0})}
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state), do: state |> dispatch(:stop) |> await_stopped()

  # Waits until the child has stopped and the claim is released.
  defp await_stopped(%{stopped?: true}), do: :ok

  defp await_stopped(state) do
    receive do
      message when is_tuple(message) ->
        message |> handle_info(state) |> elem(1) |> await_stopped()
    end
  end

  # ---- suspension

  defp suspend(%{status: :active, runner: runner} = state) do
    # Check afterwards, when the child can no longer open a port.
    pids = Descendants.suspend(runner)

    if Descendants.suspendable?(runner) do
      %{state | status: {:suspended, pids}}
    else
      log(state, "was killed: the lease ran out, and its child cannot be suspended")
      %{remove_runner(state) | status: :interrupted}
    end
  end

  defp suspend(%{status: {:stopping, _reason}} = state), do: kill(state)
  defp suspend(state), do: state

  defp resume(%{status: {:suspended, pids}} = state, token) do
    Lease.put_token(state.lease, token)
    Descendants.resume(pids)
    %{state | status: :active, token: token}
  end

  defp resume(%{status: :interrupted} = state, token), do: perform({:start, 0, token}, state)
  defp resume(state, _token), do: state

  defp kill(state) do
    Descendants.kill(state.runner)
    # A suspended process whose parent has exited is no longer a descendant.
    with {:suspended, pids} <- state.status, do: Enum.each(pids, &Process.exit(&1, :kill))
    %{state | status: :lost}
  end

  defp remove_runner(%{runner: nil} = state), do: %{state | status: nil}

  defp remove_runner(%{runner: runner} = state) do
    kill(state)

    receive do
      {:EXIT, ^runner, _reason} -> notify_passive(state)
    end

    Telemetry.stop_span(state.span, :lost)
    %{state | runner: nil, status: nil, token: nil}
  end

  # ---- the reconciler

  defp dispatch(state, event, cause \\ nil),
    do: Reconciler.dispatch(state, event, cause, &reset/1, &handle_action/2)

  # A new NIF starts without the claim.
  defp reset(state), do: start_reconciler(%{remove_runner(state) | pending: %{}})

  # Performs an action, and returns its immediate events. Only a reconciler without a Raft group
  # reads tables and publishes.
  defp handle_action(:look, %{options: options} = state),
    do: {Eventual.snapshot(options.cluster, options.name), state}

  defp handle_action({:publish, attributes}, %{options: options} = state) do
    state = monitor_server(state)

    published? =
      state.server != nil and Eventual.publish(options.cluster, options.name, attributes)

    {[{:published, published?}], if(published?, do: confirm_claim(state), else: state)}
  end

  defp handle_action({:release, 0, _reason}, %{status: :interrupted} = state),
    do: {[{:ended, 0}], %{state | status: nil}}

  defp handle_action(action, state), do: {[], perform(action, state)}

  defp perform({:claim, 0, _wait, _queue?} = action, state),
    do: state |> monitor_server() |> request_claim(action)

  defp perform({:give_back, 0, _token, _wait} = action, state), do: request_claim(state, action)

  defp perform({:start, 0, token}, %{options: options} = state) do
    state = %{state | status: :active, token: token, activated?: true}
    token = fencing_token(state)
    metadata = %{cluster: options.cluster, singleton: options.name, token: token}
    span = Telemetry.start_span([:singleton, :active], metadata)
    lease = Lease.new(options.cluster, token)
    %{state | span: span, lease: lease, runner: Runner.start_link(options, lease)}
  end

  # Another node may be active already, so the child must not run again.
  defp perform({:release, 0, reason}, %{status: {:suspended, _pids}} = state) do
    log(state, "was killed while suspended: #{inspect(reason)}")
    kill(state)
  end

  # Another node may be about to acquire the claim, so there is no time for a graceful stop.
  defp perform({:release, 0, :lost}, %{options: %{promise: :strong}} = state), do: kill(state)

  defp perform({:release, 0, :balance}, state), do: perform({:release, 0, :rebalance}, state)

  defp perform({:release, 0, reason}, state) do
    Runner.stop(state.runner, reason)
    %{state | status: {:stopping, reason}}
  end

  # The child was already killed, or gets its full `:shutdown` time.
  defp perform({:kill, 0, _stopping}, state), do: state

  defp perform({:answer, call, reply}, state) do
    {from, calls} = Map.pop!(state.calls, call)
    Calls.send_reply(from, if(reply == :ok, do: :ok, else: {:error, reply}))
    %{state | calls: calls}
  end

  defp perform({:warn_denied, 0}, state) do
    log(state, "cannot be claimed: #{inspect(state.cause)}")
    state
  end

  defp perform(:withdraw, %{options: options} = state) do
    Eventual.withdraw(options.cluster, options.name)
    state
  end

  defp perform(:end, state), do: %{state | stopped?: true}

  # ---- the claim

  defp request_claim(%{options: options, claims: claims} = state, action) do
    {reference, request} = claims.request(action, state.server, options)
    track_request(state, reference, request)
  end

  defp track_request(state, reference, request),
    do: %{state | pending: Map.put(state.pending, reference, request)}

  # A restarted server may have lost this process's name, or kept one that is no longer wanted.
  defp confirm_claim(%{options: %{cluster: cluster, name: name, metadata: metadata}} = state) do
    case state.status do
      :active ->
        Runner.register_child(state.runner)
        track_request(state, Eventual.claim(cluster, name, metadata), :confirm)

      nil ->
        track_request(state, Eventual.release(cluster, name), :confirm)

      _stopping ->
        state
    end
  end

  defp handle_reply(state, :confirm, {:error, {:taken, _holder}}), do: handle_lost(state)
  defp handle_reply(state, :confirm, _reply), do: state

  defp handle_reply(state, request, reply),
    do: dispatch(state, state.claims.to_event(request, reply), reply)

  defp handle_lost(%{token: nil} = state), do: state
  defp handle_lost(state), do: dispatch(state, {:lost, 0, state.token})

  # A token that was not granted through Raft is useless for fencing.
  defp fencing_token(%{options: %{promise: :eventual}}), do: nil
  defp fencing_token(state), do: state.token

  defp monitor_server(state),
    do: %{state | server: state.server || Reconciler.monitor_server(state.options.cluster)}

  # ---- callbacks and logging

  defp notify_passive(%{options: %{on_passive: on_passive}}),
    do: on_passive && spawn(fn -> on_passive.(:lost) end)

  defp stop_reason({:stopping, cause}, _reason), do: cause
  defp stop_reason(:lost, _reason), do: :lost
  defp stop_reason(_running, reason), do: {:exit, reason}

  defp report(_state, :normal), do: :ok

  defp report(state, reason) do
    cause = with {:shutdown, cause} <- reason, do: cause
    log(state, "is stepping down on this node: #{Exception.format_exit(cause)}")
  end

  defp log(%{options: options}, text),
    do:
      Logger.warning(
        "#{inspect(options.cluster)}: the singleton #{inspect(options.name)} #{text}"
      )
end
