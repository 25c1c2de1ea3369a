defmodule Tiebeam.Ring.Partition do
  @moduledoc false
  # Runs the `Tiebeam.Ring` callbacks of one partition on its owner. This is the slot's runner, and
  # `Tiebeam.Placement.Manager.Partitions` has its other messages to and from the manager.
  #
  # Each message is *work*, which starts only while the lease is valid. Until then it is `held`, so
  # that the process stays between messages, where it can be suspended or upgraded.

  use GenServer

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.Native
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.{Lease, Manager}
  alias Tiebeam.Placement.Manager.{Backlog, Partitions}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Ring.{Config, Faults, Handoff, Store}

  # In milliseconds. The manager never blocks on user code.
  @ack_timeout 1_000

  @not_owner {:error, {:not_owner, nil}}

  @enforce_keys [:manager, :config, :number, :lease, :released]
  defstruct @enforce_keys ++ [:state, :held, :closing, faults: %Faults{}, timeout: :infinity]

  @typedoc """
  - `released` - a flag that the manager sets while queued calls should go to the next owner.
  - `held` - the work that waits for the lease, or for a `{:continue, _}`.
  - `closing` - during a release, its reason and the reference of its wait for deferred replies.
  - `timeout` - what the last callback has returned.
  """
  @type t :: %__MODULE__{
          manager: pid,
          config: Config.t(),
          number: Tiebeam.Ring.partition(),
          lease: Lease.t(),
          released: :atomics.atomics_ref(),
          state: term,
          held: :queue.queue(tuple) | nil,
          closing: {Tiebeam.Ring.reason() | :balance, reference} | nil,
          faults: Faults.t(),
          timeout: timeout | :hibernate
        }

  defguardp is_action(action)
            when action in [:infinity, :hibernate] or action in 0..0xFFFFFFFF or
                   (is_tuple(action) and tuple_size(action) == 2 and elem(action, 0) == :continue)

  @doc "Starts the process, linked to the caller, and does not wait for `on_own`."
  @spec start_link(Config.t(), Tiebeam.Ring.partition(), Lease.t(), Handoff.origin()) ::
          {pid, released :: :atomics.atomics_ref()}
  def start_link(config, number, lease, origin) do
    released = :atomics.new(1, [])

    partition = %__MODULE__{
      manager: self(),
      config: config,
      number: number,
      lease: lease,
      released: released
    }

    # The manager must not wait for the run queue.
    options = [spawn_opt: [priority: :high]]
    {:ok, pid} = GenServer.start_link(__MODULE__, {partition, origin}, options)
    {pid, released}
  end

  @doc "Returns whether the caller is the process of this partition under this manager."
  @spec current?(manager :: pid, Tiebeam.Ring.partition()) :: boolean
  def current?(manager, number), do: match?({^manager, ^number}, Process.get(__MODULE__))

  @spec report(t, event :: term) :: term
  def report(partition, event), do: send(partition.manager, {Partitions, self(), event})

  @spec notice(t, key :: term, item :: term) :: term
  def notice(partition, key, item), do: send(partition.manager, {:notice, key, item})

  @doc "Waits for `delay` milliseconds, and until the lease is valid or the claim is lost."
  @spec await_lease(t, delay :: non_neg_integer) :: :ok | :lost
  def await_lease(%{manager: manager, lease: lease} = partition, delay) do
    if delay == 0 and Lease.valid?(lease) do
      :ok
    else
      receive do
        {:release, :lost} ->
          :lost

        {:EXIT, ^manager, _reason} ->
          :lost

        {__MODULE__, {:resume, token}} ->
          Lease.put_token(lease, token)
          await_lease(partition, 0)
      after
        max(delay, Lease.poll_interval()) -> await_lease(partition, 0)
      end
    end
  end

  # ---- starting

  @impl true
  def init({partition, origin}) do
    Process.put(__MODULE__, {partition.manager, partition.number})
    # All requests of the partition wait for its calls, so any of those may be part of a deadlock.
    Forwarder.mark_calls(:cast_waits)
    {:ok, partition, {:continue, {:own, origin}}}
  end

  @impl true
  def handle_continue({:own, origin}, partition) do
    Process.flag(:priority, :normal)

    case Handoff.restore(partition, origin, &own(partition, &1)) do
      {:ok, partition} ->
        report(partition, :started)
        next(partition)

      {:lost, partition} ->
        release(partition, :lost)

      :lost ->
        {:stop, :shutdown, partition}
    end
  end

  def handle_continue(:held, %{held: held} = partition) do
    cond do
      :queue.is_empty(held) ->
        next(%{partition | held: nil})

      Lease.valid?(partition.lease) ->
        run(:queue.get(held), %{partition | held: :queue.drop(held)})

      true ->
        Process.send_after(self(), {__MODULE__, :poll}, Lease.poll_interval())
        {:noreply, partition}
    end
  end

  defp own(%{config: %{module: module}} = partition, argument) do
    if await_lease(partition, 0) == :lost, do: exit(:shutdown)

    {state, action} =
      case module.on_own(partition.number, Lease.token(partition.lease), argument) do
        {:ok, state} -> {state, :infinity}
        {:ok, state, action} when is_action(action) -> {state, action}
        {:stop, reason} -> exit(reason)
        other -> exit({:bad_return_value, other})
      end

    finish_start(partition, state, action)
  end

  defp finish_start(%{config: %{module: module}} = partition, state, {:continue, argument}) do
    if await_lease(partition, 0) == :lost do
      release(%{partition | state: state}, :lost)
      exit(:shutdown)
    end

    case result(module.handle_continue(partition.number, argument, state), false) do
      {:noreply, _state, {:stop, reason}} -> exit(reason)
      {:noreply, state, action} -> finish_start(partition, state, action)
    end
  end

  defp finish_start(%{config: config} = partition, state, timeout),
    do: %{partition | state: state, timeout: timeout, faults: Faults.new(config.argument, state)}

  # ---- messages

  @impl true
  def handle_call({:ring_call, _number, key, request}, from, partition),
    do: admit({:call, key, request, from}, partition)

  def handle_call(request, from, partition),
    do: admit({:info, gen_call(from, request)}, partition)

  @impl true
  def handle_cast({Backlog, _table, _id, _cell} = ticket, partition),
    do: admit({:cast, ticket}, partition)

  def handle_cast(request, partition), do: admit({:info, gen_cast(request)}, partition)

  @impl true
  def handle_info({:release, :lost}, partition), do: release(partition, :lost)

  def handle_info({:release, reason} = release, partition)
      when reason in [:balance, :rebalance, :drain, :shutdown],
      do: admit(release, partition)

  def handle_info({__MODULE__, :poll}, partition), do: next(partition)

  def handle_info({__MODULE__, {:resume, token}}, partition) do
    Lease.put_token(partition.lease, token)
    next(partition)
  end

  def handle_info({__MODULE__, work}, partition), do: admit(work, partition)
  def handle_info(message, partition), do: admit({:info, message}, partition)

  defp admit(work, %{held: nil} = partition) do
    if Lease.valid?(partition.lease),
      do: run(work, partition),
      else: next(%{partition | held: :queue.from_list([work])})
  end

  defp admit(work, partition),
    do: {:noreply, %{partition | held: :queue.in(work, partition.held)}}

  defp held(%{held: nil}), do: :queue.new()
  defp held(%{held: queue}), do: queue

  defp next(%{held: nil} = partition), do: {:noreply, partition, partition.timeout}
  defp next(partition), do: {:noreply, partition, {:continue, :held}}

  defp run({:call, key, request, from}, %{config: config, number: number} = partition) do
    cond do
      Backlog.skipped?() or :atomics.get(partition.released, 1) == 1 ->
        GenServer.reply(from, @not_owner)
        next(partition)

      own_key?(partition, key) ->
        arguments =
          if function_exported?(config.module, :handle_call, 5),
            do: [key, request, Partitions.checked(from, partition.lease)],
            else: [key, request]

        invoke(partition, :handle_call, arguments, from)

      true ->
        text = "key #{inspect(key)} does not belong to partition #{number} of #{config.count}"
        GenServer.reply(from, {:error, {:bad_request, text}})
        next(partition)
    end
  end

  defp run({:cast, ticket}, partition) do
    Backlog.run(ticket, next(partition), fn number, key, request ->
      if own_key?(partition, key) do
        invoke(partition, :handle_cast, [key, request], nil)
      else
        notice(partition, :misrouted_cast, number)
        next(partition)
      end
    end)
  end

  defp run({:info, message}, partition), do: invoke(partition, :handle_info, [message], nil)
  defp run({:continue, term}, partition), do: invoke(partition, :handle_continue, [term], nil)

  # The handler's own messages are handled until the manager has passed on the last reply.
  defp run({:release, reason}, partition) do
    reference = make_ref()
    report(partition, {:closing, {__MODULE__, {:close, reference}}})
    Process.send_after(self(), {__MODULE__, {:close, reference}}, partition.config.limits.replies)
    next(%{partition | closing: {reason, reference}})
  end

  defp run({:close, reference}, %{closing: {reason, reference}} = partition),
    do: close(%{partition | closing: nil}, reason)

  defp run({:close, _earlier}, partition), do: next(partition)

  # A caller may have hashed the key with another partition count. A Rust node can also cast a key
  # that is too long to be hashed here.
  defp own_key?(partition, key) do
    case Name.encode(key) do
      {:ok, bytes} -> Native.partition(bytes, partition.config.count) == partition.number
      {:error, _reason} -> true
    end
  end

  # ---- callbacks

  defp invoke(partition, callback, arguments, from) do
    arguments = [partition.number | arguments] ++ [partition.state]
    result(apply(partition.config.module, callback, arguments), from != nil)
  catch
    kind, reason ->
      banner = Exception.format_banner(kind, reason, __STACKTRACE__)
      if from, do: reply(partition, from, {:error, {:failed, banner}})
      details = Exception.format(kind, reason, __STACKTRACE__)
      notice(partition, :failed_callback, "partition #{partition.number}: #{details}")
      {restart?, faults} = Faults.failed(partition.faults, partition.state)
      restart? = restart? or ends_loop?(partition, callback, reason, __STACKTRACE__)
      timeout = if arguments == [:timeout], do: :infinity, else: partition.timeout
      partition = %{partition | faults: faults, timeout: timeout}
      if restart?, do: restart(partition, {:shutdown, {:broken, banner}}), else: next(partition)
  else
    {outcome, state, action} ->
      case outcome do
        {:reply, reply} -> reply(partition, from, reply)
        :noreply -> if from, do: report(partition, {:deferred, elem(from, 1)})
      end

      faults = Faults.stored(partition.faults, partition.state, state)

      faults =
        if callback in [:handle_call, :handle_cast], do: Faults.served(faults), else: faults

      act(%{partition | state: state, faults: faults}, action)
  end

  # No caller repeats the handler's own work, and only `on_own/3` arms its timers and sockets again.
  # A message that no clause matches has interrupted nothing.
  defp ends_loop?(%{config: %{module: module}}, :handle_info, :function_clause, [call | _]),
    do: not match?({^module, :handle_info, _arguments, _location}, call)

  defp ends_loop?(_partition, callback, _reason, _stacktrace),
    do: callback in [:handle_info, :handle_continue]

  defp result({:reply, reply, state}, true), do: {{:reply, reply}, state, :infinity}

  defp result({:reply, reply, state, action}, true) when is_action(action),
    do: {{:reply, reply}, state, action}

  defp result({:stop, reason, reply, state}, true), do: {{:reply, reply}, state, {:stop, reason}}
  defp result({:noreply, state}, _call?), do: {:noreply, state, :infinity}

  defp result({:noreply, state, action}, _call?) when is_action(action),
    do: {:noreply, state, action}

  defp result({:stop, reason, state}, _call?), do: {:noreply, state, {:stop, reason}}
  defp result(other, _call?), do: :erlang.error({:bad_return_value, other})

  defp act(partition, {:stop, reason}), do: restart(partition, {:shutdown, {:stopped, reason}})

  defp act(partition, {:continue, _term} = work),
    do: next(%{partition | held: :queue.in_r(work, held(partition)), timeout: :infinity})

  defp act(partition, timeout), do: next(%{partition | timeout: timeout})

  # Without a lease, the manager withholds the reply.
  defp reply(partition, from, reply) do
    if Lease.valid?(partition.lease) do
      GenServer.reply(from, reply)
    else
      report(partition, {:deferred, elem(from, 1)})
      GenServer.reply(Partitions.checked(from, partition.lease), reply)
    end
  end

  @impl true
  def code_change(version, %{config: %{module: module}} = partition, extra) do
    if function_exported?(module, :code_change, 3) do
      with {:ok, state} <- module.code_change(version, partition.state, extra),
           do: {:ok, %{partition | state: state}}
    else
      {:ok, partition}
    end
  end

  # ---- stopping

  defp close(partition, :balance) do
    case Handoff.save(partition, partition.config.limits.replies) do
      :lost ->
        release(partition, :lost)

      result ->
        if may_move?(partition, result), do: release(partition, :rebalance), else: stay(partition)
    end
  end

  defp close(partition, reason) do
    if Config.hands_off?(partition.config) do
      report(partition, :storing)
      result = hand_off(partition, partition.config.limits.store)
      report(partition, :stored)
      release(partition, if(result == :lost, do: :lost, else: reason))
    else
      release(partition, reason)
    end
  end

  # The manager may have declined the move already, because this process took too long.
  defp may_move?(%{manager: manager} = partition, result) do
    report(partition, {:move, result})

    receive do
      {__MODULE__, {:move, may_move?}} -> may_move?
      {:EXIT, ^manager, reason} -> exit(reason)
    end
  end

  defp stay(partition) do
    case Store.clear(partition) do
      :ok -> next(partition)
      :lost -> release(partition, :lost)
    end
  end

  defp hand_off(partition, timeout) do
    with true <- Config.hands_off?(partition.config),
         {:error, text} <- Handoff.save(partition, timeout),
         do: notice(partition, :failed_handoff, text)
  end

  defp restart(partition, reason) do
    case hand_off(partition, partition.config.limits.replies) do
      :lost -> release(partition, :lost)
      _done -> {:stop, reason, partition}
    end
  end

  defp release(%{config: config} = partition, reason) do
    if Config.releases?(config),
      do: config.module.on_release(partition.number, reason, partition.state)

    # The exit also stops the processes that the handler linked to this one.
    {:stop, :shutdown, partition}
  end

  @doc """
  Gives the manager the handoff state, and waits for `holder` to kill the calling partition. With
  `{:release, deadline}` it also calls `on_release/3`, or does nothing if that is too late or
  needless. See `Tiebeam.Ring.Suspension`.
  """
  @spec interrupt(t, holder :: pid, :handoff | {:release, deadline :: integer}) :: t
  def interrupt(partition, holder, mode) do
    with {:release, deadline} <- mode,
         true <- Lease.valid?(partition.lease) or System.monotonic_time(:millisecond) > deadline do
      partition
    else
      _due ->
        monitor = Process.monitor(holder)
        send(holder, :interrupting)

        report(
          partition,
          {:interrupted, Config.hands_off?(partition.config) && Handoff.take(partition)}
        )

        try do
          if mode != :handoff, do: release(partition, :lost)
        after
          send(holder, :interrupted)
          receive do: ({:DOWN, ^monitor, :process, _holder, _reason} -> :ok)
          Process.exit(self(), :kill)
        end

        partition
    end
  end

  @impl true
  def terminate(:shutdown, partition), do: refuse_calls(partition)

  def terminate(_reason, partition) do
    send(partition.manager, {:failing, self()})

    receive do
      {:failing, :ack} -> :ok
    after
      @ack_timeout -> :ok
    end

    refuse_calls(partition)
  end

  # None of them has started. The manager forwards no more, and the callers look up the owner again.
  defp refuse_calls(partition) do
    for {:call, _key, _request, from} <- :queue.to_list(held(partition)),
        do: GenServer.reply(from, @not_owner)

    Manager.Requests.refuse_queued()
  end
end
