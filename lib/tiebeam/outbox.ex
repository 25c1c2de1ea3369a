defmodule Tiebeam.Outbox do
  @moduledoc """
  At-least-once message delivery. The sending node retains each message until its receiver has
  handled it.

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Outbox, cluster: MyApp.Cluster}
      ]

      :ok = Tiebeam.Outbox.send(MyApp.Cluster, "billing", {:charge, 7, 20})     # to a name
      {:ok, 3} = Tiebeam.Outbox.publish(MyApp.Cluster, "caches", {:drop, 7})    # to a group

  The receiver passes the message to `Tiebeam.Inbox`, and may be on any BEAM or Rust node. The
  message is redelivered if the receiver restarts, moves to another node or is partitioned.

  ## Guarantees

  - A message is handled at least once, provided that the sending node and its outbox stay up and
    a receiver appears within `:retention`. Expired messages are logged.
  - A message is deduplicated across all processes that held the name on one node. It may be
    handled twice if the receiver crashes while handling it, or if the name moves to another node
    before the acknowledgement arrives. A process that loses the name has five seconds to reply
    before its messages go to the new holder.
  - If a group member exits before handling a message, its copy goes to the next member that has
    not received it.
  - Messages to one name arrive in send order, even if the name moves. A message is overtaken only
    after it has failed four times, to avoid head-of-line blocking.
  - Messages to a group arrive in order, except for redeliveries.

  Messages are held in memory on the sending node, and *are lost with it*. On graceful shutdown,
  the outbox waits up to five seconds for them to be handled. If a message must survive its
  sender, write it to `Tiebeam.KV` or a database first.

  ## Limits

  An outbox holds up to 65,536 messages and 64 MiB. Beyond that, `send/4` returns
  `{:error, {:full, text}}`. A message to a group counts once per member.

  ## Options

  - `:cluster` - the cluster name. Required. A node has one outbox per cluster.
  """

  use GenServer

  require Logger

  alias Tiebeam.{Arguments, Group, Native, Registry}
  alias Tiebeam.Outbox.Courier

  @typedoc """
  Why a message was rejected: the outbox is full, it is not running on this node, or the name is
  invalid (see `Tiebeam.Registry.validate_name/1`).
  """
  @type error :: {:full, String.t()} | :not_started | Registry.invalid()

  @typedoc "`:keep` is the deprecated name of `:retention`."
  @type option :: {:retention | :keep, pos_integer}

  # An hour, in milliseconds.
  @keep 3_600_000

  # Drain timeout at shutdown, in milliseconds. The supervisor waits slightly longer.
  @farewell 5_000

  # `messages` holds each message's target, payload, copy count and retention time. `couriers`
  # maps nodes to forwarders, `copies` maps in-flight copies to their forwarder, and `sent` maps
  # messages to their sent copies.
  @enforce_keys [:cluster, :outbox, :sender, :origin]
  defstruct @enforce_keys ++ [:timer, messages: %{}, couriers: %{}, copies: %{}, sent: %{}]

  @doc "Starts the outbox of this node, linked to the caller."
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    %{cluster: cluster} =
      options
      |> Arguments.options!(cluster: nil)
      |> Arguments.check!(:cluster, "the name of a cluster", &(is_atom(&1) and &1 != nil))

    GenServer.start_link(__MODULE__, cluster, name: process(cluster))
  end

  @doc "Returns the child specification."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    %{
      id: {__MODULE__, options[:cluster]},
      start: {__MODULE__, :start_link, [options]},
      shutdown: @farewell + 1_000
    }
  end

  defp process(cluster), do: Module.concat(cluster, Outbox)

  @doc """
  Sends a message to the current or future holder of a `Tiebeam.Registry` name. Returns once the
  message is enqueued.

  The `:retention` option is the time until the message expires, in milliseconds. Default: one
  hour.
  """
  @spec send(Tiebeam.name(), Registry.name(), message :: term, [option]) ::
          :ok | {:error, error}
  def send(cluster, name, message, options \\ []) do
    with :ok <- Registry.validate_name(name),
         do: keep(cluster, {:name, name}, 1, message, options)
  end

  @doc """
  Sends a message to each currently known member of a `Tiebeam.Group`, and returns their number.
  Accepts the same options as `send/4`.
  """
  @spec publish(Tiebeam.name(), Registry.name(), message :: term, [option]) ::
          {:ok, non_neg_integer} | {:error, error}
  def publish(cluster, group, message, options \\ []) do
    with :ok <- Registry.validate_name(group) do
      case length(Group.members(cluster, group)) do
        0 ->
          {:ok, 0}

        members ->
          with :ok <- keep(cluster, {:group, group}, members, message, options),
               do: {:ok, members}
      end
    end
  end

  @doc "Returns the number of pending messages. A message to a group counts once."
  @spec count(Tiebeam.name()) :: non_neg_integer
  def count(cluster), do: GenServer.call(process(cluster), :count)

  defp keep(cluster, target, copies, message, options) do
    %{retention: time} =
      options
      |> Arguments.rename_deprecated(keep: :retention)
      |> Arguments.options!(retention: @keep)
      |> Arguments.check!(:retention, "milliseconds", &(is_integer(&1) and &1 > 0))

    case Process.whereis(process(cluster)) do
      nil -> {:error, :not_started}
      outbox -> GenServer.call(outbox, {:keep, target, copies, message, time}, :infinity)
    end
  end

  @impl true
  def init(cluster) do
    # `terminate/2` must run, to wait for receivers.
    Process.flag(:trap_exit, true)
    {:ok, renew(%__MODULE__{cluster: cluster, outbox: nil, sender: nil, origin: nil})}
  end

  # Creates the native outbox and re-enqueues pending messages, which a reloaded NIF does not
  # have.
  defp renew(%{messages: messages} = state) do
    for {_node, courier} <- state.couriers, do: Process.exit(courier, :kill)

    state =
      Map.merge(state, %{
        outbox: Native.outbox_new(),
        sender: :crypto.strong_rand_bytes(12),
        origin: System.monotonic_time(:microsecond),
        messages: %{},
        couriers: %{},
        copies: %{},
        sent: %{}
      })

    messages
    |> Enum.sort()
    |> Enum.reduce(state, fn {_number, {target, message, copies, time}}, state ->
      {:ok, state} = take(state, target, copies, message, time)
      state
    end)
  end

  @impl true
  def handle_call({:keep, target, copies, message, time}, _from, state) do
    state = current(state)

    case take(state, target, copies, message, time) do
      {:ok, state} -> {:reply, :ok, step(state, :woke)}
      {:error, text} -> {:reply, {:error, {:full, text}}, state}
    end
  end

  def handle_call(:count, _from, state), do: {:reply, map_size(state.messages), state}

  defp take(state, target, copies, message, time) do
    bytes = :erlang.external_size(message)

    key = :erlang.term_to_binary(target)
    group_size = if match?({:group, _group}, target), do: copies

    with {:ok, number} <-
           Native.outbox_keep(state.outbox, now(state), key, group_size, bytes, time),
         do: {:ok, put_in(state.messages[number], {target, message, copies, time})}
  end

  @impl true
  def handle_info({:timeout, timer, :wake}, %{timer: {timer, _due}} = state),
    do: {:noreply, step(%{state | timer: nil}, :woke)}

  def handle_info({sender, {:answered, copy, reply}}, %{sender: sender} = state) do
    if reply != :ok,
      do:
        Logger.warning(
          "#{inspect(state.cluster)}: a receiver refused a message: #{inspect(reply)}"
        )

    {:noreply, ended(state, {:answered, copy})}
  end

  def handle_info({sender, {:failed, _copy} = failed}, %{sender: sender} = state),
    do: {:noreply, ended(state, failed)}

  # A stopped forwarder has reported all its copies, but a killed one has not.
  def handle_info({:EXIT, courier, _reason}, state) do
    couriers = Map.reject(state.couriers, &match?({_node, ^courier}, &1))
    state = step(%{state | couriers: couriers}, :woke)
    failed = for {copy, ^courier} <- copies(state), do: {:failed, copy}
    {:noreply, Enum.reduce(failed, state, &ended(&2, &1))}
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state) do
    timer = :erlang.start_timer(@farewell, self(), :farewell)

    case farewell(state, timer) do
      0 ->
        :ok

      lost ->
        Logger.error(
          "#{inspect(state.cluster)}: outbox stopped, #{lost} undelivered messages are lost"
        )
    end
  end

  defp farewell(%{messages: messages}, _timer) when messages == %{}, do: 0

  defp farewell(state, timer) do
    receive do
      {:timeout, ^timer, :farewell} ->
        map_size(state.messages)

      {:"$gen_call", from, _request} ->
        GenServer.reply(from, {:error, :not_started})
        farewell(state, timer)

      message ->
        {:noreply, state} = handle_info(message, state)
        farewell(state, timer)
    end
  end

  # ---- the state machine in the NIF

  defp ended(state, {_how, copy} = event),
    do: step(Map.put(state, :copies, Map.delete(copies(state), copy)), event)

  # State from before a hot upgrade may lack these fields.
  defp copies(state), do: Map.get(state, :copies, %{})
  defp sent(state), do: Map.get(state, :sent, %{})

  defp current(state), do: if(Native.current?(state.outbox), do: state, else: renew(state))

  defp step(state, event) do
    # After `renew/1`, the event's copy number is no longer valid.
    {state, event} =
      if Native.current?(state.outbox), do: {state, event}, else: {renew(state), :woke}

    {actions, due} = Native.outbox_step(state.outbox, now(state), event)
    # Set the timer first, because steps triggered by the actions update it.
    Enum.reduce(actions, wake_at(state, due), &carry_out/2)
  end

  defp carry_out({:look, target}, state),
    do: step(state, {:found, target, receivers(state.cluster, target)})

  defp carry_out({:send, copy, number, receiver, oldest}, state) do
    {_target, message, _copies, _time} = state.messages[number]
    pid = :erlang.binary_to_term(receiver)
    # A process that lost the name may still have this copy.
    with %{^copy => previous} <- copies(state), do: Courier.hang_up(previous, [copy])
    {courier, state} = courier(state, node(pid))

    # Receivers identify a sender by 16 bytes, and must treat each number series as a separate
    # sender. The last four bytes are therefore the series.
    <<series::binary-4, _rest::binary>> = <<copy::64>>
    request = {:"$tiebeam_delivery", {state.sender <> series, copy, oldest}, message}
    Courier.call(courier, copy, pid, request)
    sent = Map.update(sent(state), number, [copy], &[copy | &1])
    Map.merge(state, %{copies: Map.put(copies(state), copy, courier), sent: sent})
  end

  defp carry_out({:forget, number, undelivered}, state) do
    {{target, _message, _copies, _time}, messages} = Map.pop!(state.messages, number)
    {copies, sent} = Map.pop(sent(state), number, [])

    state =
      Map.merge(state, %{messages: messages, copies: Map.drop(copies(state), copies), sent: sent})

    if undelivered > 0 do
      Logger.error(
        "#{inspect(state.cluster)}: failed to deliver a message to #{inspect(target)}: " <>
          "retention time expired"
      )

      for {_node, courier} <- state.couriers, do: Courier.hang_up(courier, copies)
    end

    state
  end

  # Returns a node's forwarder. Before starting a new one, stops those of disconnected nodes.
  defp courier(%{couriers: couriers} = state, node) when is_map_key(couriers, node),
    do: {couriers[node], state}

  defp courier(state, node) do
    {couriers, gone} = Map.split(state.couriers, [node() | Node.list(:connected)])
    for {_node, courier} <- gone, do: Courier.stop(courier)
    courier = Courier.start_link(state.sender)
    {courier, %{state | couriers: Map.put(couriers, node, courier)}}
  end

  # Returns the receivers on connected nodes, without waiting.
  defp receivers(cluster, target) do
    pids =
      case :erlang.binary_to_term(target) do
        {:name, name} -> cluster |> Registry.whereis(name) |> List.wrap()
        {:group, group} -> Group.members(cluster, group)
      end

    connected = [node() | Node.list(:connected)]
    for pid <- pids, node(pid) in connected, do: :erlang.term_to_binary(pid)
  rescue
    # The cluster is not running.
    ArgumentError -> []
  end

  defp wake_at(%{timer: {_timer, due}} = state, due), do: state

  defp wake_at(state, due) do
    with {timer, _due} <- state.timer, do: :erlang.cancel_timer(timer, async: true, info: false)
    %{state | timer: due && {start_timer(state.origin + due), due}}
  end

  # Timers count whole milliseconds, and must not fire too early.
  defp start_timer(due), do: :erlang.start_timer(div(due + 999, 1000), self(), :wake, abs: true)

  defp now(state), do: System.monotonic_time(:microsecond) - state.origin
end
