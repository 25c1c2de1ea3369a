defmodule Tiebeam.Singleton.Standby do
  @moduledoc false
  # The per-node process of a `Tiebeam.Singleton`, passive or active. The slot reconciler in the
  # NIF decides when to claim, start and release. This process feeds it events and performs its
  # actions. `claims` is the claim backend.

  use GenServer

  require Logger

  alias Tiebeam.{Descendants, Standalone, Telemetry}
  alias Tiebeam.Placement.{Keeper, Lease}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Server.Calls
  alias Tiebeam.Singleton.{Eventual, Runner}

  # - `runner`: the process that starts and stops the child.
  # - `part`: `:active`, `{:stopping, reason}`, or `:lost` if the child was killed. While the
  #   lease is unconfirmed: `{:suspended, pids}`, or `:interrupted` if the child had to be killed.
  # - `asked`: pending claim requests, by reference.
  # - `calls`: callers waiting for the reconciler's reply, by id.
  # - `server`: the cluster server and its monitor.
  # - `why`: the cause of the current reconciler event.
  # - `tenure`: the telemetry span of the active period.
  @enforce_keys [:options, :claims]
  defstruct @enforce_keys ++
              [:keeper, :server, :token, :lease, :runner, :part, :why, :tenure] ++
              [asked: %{}, calls: %{}, call: 0, ended?: false, activated?: false]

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

    case claims.enrol(options.cluster, options.name) do
      :ok -> {:ok, begin(state)}
      {:error, reason} -> {:stop, reason}
    end
  end

  defp begin(%{options: options} = state) do
    {:ok, name} = Name.encode(options.name)
    sharing = if options.promise == :eventual, do: :eventual, else: :standby
    # No release timeout: the runner honours the child's `:shutdown`, which may be unbounded.
    keeper =
      Keeper.new(%{
        name: name,
        sharing: {sharing, options.cooldown},
        settle: Standalone.settle(options.settle)
      })

    tell(%{state | keeper: keeper}, :woke)
  end

  @impl true
  def handle_call(:status, from, %{part: :active} = state),
    do: reply(from, {:active, shown_token(state)}, state)

  def handle_call(:status, from, state), do: reply(from, :passive, state)

  def handle_call(:runner, from, state), do: reply(from, state.runner || state.activated?, state)

  # The caller cannot know the token.
  def handle_call({:step_down, _none}, from, %{options: %{promise: :eventual}} = state),
    do: {:noreply, step_down(state, state.token || 0, from)}

  def handle_call({:step_down, token}, from, state) when token in 0..0xFFFFFFFFFFFFFFFF,
    do: {:noreply, step_down(state, token, from)}

  def handle_call({:step_down, _token}, from, state), do: reply(from, {:error, :passive}, state)

  # The claim holder must not block on the connection to a caller.
  defp reply(from, answer, state) do
    Calls.send_reply(from, answer)
    {:noreply, state}
  end

  defp step_down(%{call: call} = state, token, from) do
    state = %{state | call: call + 1, calls: Map.put(state.calls, call, from)}
    tell(state, {:ordered, {:step_down, token}, call})
  end

  @impl true
  def handle_info({:timeout, _timer, :wake}, state), do: {:noreply, tell(state, :woke)}
  def handle_info(:changed, state), do: {:noreply, tell(state, :changed)}

  def handle_info({asked, answer}, %{asked: questions} = state)
      when is_map_key(questions, asked) do
    {question, questions} = Map.pop!(questions, asked)
    {:noreply, answered(%{state | asked: questions}, question, answer)}
  end

  def handle_info({:tiebeam, _cluster, {:lost, :singleton, _name, token}}, state),
    do: {:noreply, tell(state, {:lost, 0, token})}

  def handle_info({:tiebeam, _cluster, {:suspended, :singleton, _name, token}}, state),
    do: {:noreply, state |> suspend() |> tell({:suspend, 0, token})}

  def handle_info({:tiebeam, _cluster, {:resumed, :singleton, _name, token}}, state),
    do: {:noreply, state |> resume(token) |> tell({:resume, 0, token})}

  # Another node's registration won, after a netsplit or a race.
  def handle_info({:tiebeam, _cluster, {:lost, :default, _name, _kept}}, state),
    do: {:noreply, lose(state)}

  # Without the server, a lost claim would go unreported, and the next local core does not know
  # the claim.
  def handle_info({:DOWN, monitor, :process, pid, _reason}, %{server: {pid, monitor}} = state),
    do: {:noreply, tell(%{state | server: nil, asked: %{}}, :server_gone)}

  def handle_info({:EXIT, runner, reason}, %{runner: runner, part: part} = state) do
    with {:suspended, pids} <- part, do: Enum.each(pids, &Process.exit(&1, :kill))
    if part == :lost, do: passive(state), else: report(state, reason)
    Telemetry.finish(state.tenure, ending(part, reason))
    {:noreply, tell(%{state | runner: nil, part: nil, token: nil}, {:ended, 0})}
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state), do: state |> tell(:stop) |> farewell()

  # Waits until the child has stopped and the claim is released.
  defp farewell(%{ended?: true}), do: :ok

  defp farewell(state) do
    receive do
      message when is_tuple(message) -> message |> handle_info(state) |> elem(1) |> farewell()
    end
  end

  # ---- suspension

  defp suspend(%{part: :active, runner: runner} = state) do
    # Check afterwards, when the child can no longer open a port.
    pids = Descendants.suspend(runner)

    if Descendants.suspendable?(runner) do
      %{state | part: {:suspended, pids}}
    else
      log(state, "was killed: the lease ran out, and its child cannot be suspended")
      %{remove_runner(state) | part: :interrupted}
    end
  end

  defp suspend(%{part: {:stopping, _reason}} = state), do: kill(state)
  defp suspend(state), do: state

  defp resume(%{part: {:suspended, pids}} = state, token) do
    Lease.put_token(state.lease, token)
    Descendants.resume(pids)
    %{state | part: :active, token: token}
  end

  defp resume(%{part: :interrupted} = state, token), do: carry_out({:start, 0, token}, state)
  defp resume(state, _token), do: state

  defp kill(state) do
    Descendants.kill(state.runner)
    # A suspended process whose parent has exited is no longer a descendant.
    with {:suspended, pids} <- state.part, do: Enum.each(pids, &Process.exit(&1, :kill))
    %{state | part: :lost}
  end

  defp remove_runner(%{runner: nil} = state), do: %{state | part: nil}

  defp remove_runner(%{runner: runner} = state) do
    kill(state)

    receive do
      {:EXIT, ^runner, _reason} -> passive(state)
    end

    Telemetry.finish(state.tenure, :lost)
    %{state | runner: nil, part: nil, token: nil}
  end

  # ---- the reconciler

  defp tell(state, event, why \\ nil), do: Keeper.tell(state, event, why, &renew/1, &answer/2)

  # A new NIF starts without the claim.
  defp renew(state), do: begin(%{remove_runner(state) | asked: %{}})

  # Performs an action, and returns its immediate events. Only a reconciler without a Raft group
  # reads tables and publishes.
  defp answer(:look, %{options: options} = state),
    do: {Eventual.seen(options.cluster, options.name), state}

  defp answer({:publish, says}, %{options: options} = state) do
    state = watch_server(state)
    published? = state.server != nil and Eventual.publish(options.cluster, options.name, says)
    {[{:published, published?}], if(published?, do: confirm(state), else: state)}
  end

  defp answer({:release, 0, _reason}, %{part: :interrupted} = state),
    do: {[{:ended, 0}], %{state | part: nil}}

  defp answer(action, state), do: {[], carry_out(action, state)}

  defp carry_out({:claim, 0, _wait, _in_line} = action, state),
    do: state |> watch_server() |> ask(action)

  defp carry_out({:give_back, 0, _token, _wait} = action, state), do: ask(state, action)

  defp carry_out({:start, 0, token}, %{options: options} = state) do
    state = %{state | part: :active, token: token, activated?: true}
    token = shown_token(state)
    metadata = %{cluster: options.cluster, singleton: options.name, token: token}
    tenure = Telemetry.begin([:singleton, :active], metadata)
    lease = Lease.new(options.cluster, token)
    %{state | tenure: tenure, lease: lease, runner: Runner.start_link(options, lease)}
  end

  # Another node may be active already, so the child must not run again.
  defp carry_out({:release, 0, reason}, %{part: {:suspended, _pids}} = state) do
    log(state, "was killed while suspended: #{inspect(reason)}")
    kill(state)
  end

  # Another node may be about to acquire the claim, so there is no time for a graceful stop.
  defp carry_out({:release, 0, :lost}, %{options: %{promise: :strong}} = state), do: kill(state)

  defp carry_out({:release, 0, :balance}, state), do: carry_out({:release, 0, :rebalance}, state)

  defp carry_out({:release, 0, reason}, state) do
    Runner.stop(state.runner, reason)
    %{state | part: {:stopping, reason}}
  end

  # The child was already killed, or gets its full `:shutdown` time.
  defp carry_out({:kill, 0, _ending}, state), do: state

  defp carry_out({:answer, call, answer}, state) do
    {from, calls} = Map.pop!(state.calls, call)
    Calls.send_reply(from, if(answer == :ok, do: :ok, else: {:error, answer}))
    %{state | calls: calls}
  end

  defp carry_out({:warn_denied, 0}, state) do
    log(state, "cannot be claimed: #{inspect(state.why)}")
    state
  end

  defp carry_out(:withdraw, %{options: options} = state) do
    Eventual.withdraw(options.cluster, options.name)
    state
  end

  defp carry_out(:end, state), do: %{state | ended?: true}

  # ---- the claim

  defp ask(%{options: options, claims: claims} = state, action) do
    {reference, question} = claims.ask(action, state.server, options)
    asked(state, reference, question)
  end

  defp asked(state, reference, question),
    do: %{state | asked: Map.put(state.asked, reference, question)}

  # A restarted server may have lost this process's name, or kept one that is no longer wanted.
  defp confirm(%{options: %{cluster: cluster, name: name, metadata: metadata}} = state) do
    case state.part do
      :active ->
        Runner.name_child(state.runner)
        asked(state, Eventual.claim(cluster, name, metadata), :confirm)

      nil ->
        asked(state, Eventual.give_back(cluster, name), :confirm)

      _ending ->
        state
    end
  end

  defp answered(state, :confirm, {:error, {:taken, _holder}}), do: lose(state)
  defp answered(state, :confirm, _answer), do: state

  defp answered(state, question, answer),
    do: tell(state, state.claims.answered(question, answer), answer)

  defp lose(%{token: nil} = state), do: state
  defp lose(state), do: tell(state, {:lost, 0, state.token})

  # A token that was not granted through Raft is useless for fencing.
  defp shown_token(%{options: %{promise: :eventual}}), do: nil
  defp shown_token(state), do: state.token

  defp watch_server(state),
    do: %{state | server: state.server || Keeper.watch_server(state.options.cluster)}

  # ---- callbacks and logging

  defp passive(%{options: %{on_passive: on_passive}}),
    do: on_passive && spawn(fn -> on_passive.(:lost) end)

  defp ending({:stopping, why}, _reason), do: why
  defp ending(:lost, _reason), do: :lost
  defp ending(_running, reason), do: {:exit, reason}

  defp report(_state, :normal), do: :ok

  defp report(state, reason) do
    why = with {:shutdown, why} <- reason, do: why
    log(state, "is stepping down on this node: #{Exception.format_exit(why)}")
  end

  defp log(%{options: options}, text),
    do:
      Logger.warning(
        "#{inspect(options.cluster)}: the singleton #{inspect(options.name)} #{text}"
      )
end
