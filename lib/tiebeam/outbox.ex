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
  message is redelivered if the receiver restarts, moves to another node or is cut off.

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

  import Tiebeam.OTP, only: :macros

  require Logger

  alias Tiebeam.{Arguments, Group, Native, Registry, Table}
  alias Tiebeam.Net.Relay

  @typedoc """
  Why a message was rejected: the outbox is full, it is not running on this node, or the name is
  invalid (see `Tiebeam.Registry.validate_name/1`).
  """
  @type error :: {:full, String.t()} | :not_started | Registry.invalid()

  @typedoc "How long a message is kept, in milliseconds."
  @type option :: {:retention, pos_integer}

  # An hour, in milliseconds.
  @default_retention 3_600_000

  # In milliseconds. The supervisor waits slightly longer.
  @drain_timeout 5_000

  # `messages` holds each message's target, payload, copy count and retention time. `forwarders`
  # maps nodes to forwarders, `copies` maps in-flight copies to their forwarder, and `sent` maps
  # messages to their sent copies.
  @enforce_keys [:cluster, :outbox, :sender, :origin]
  defstruct @enforce_keys ++ [:timer, messages: %{}, forwarders: %{}, copies: %{}, sent: %{}]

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
      shutdown: @drain_timeout + 1_000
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
         do: enqueue(cluster, {:name, name}, 1, message, options)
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
          with :ok <- enqueue(cluster, {:group, group}, members, message, options),
               do: {:ok, members}
      end
    end
  end

  @doc "Returns the number of pending messages. A message to a group counts once."
  @spec count(Tiebeam.name()) :: non_neg_integer
  def count(cluster), do: GenServer.call(process(cluster), :count)

  defp enqueue(cluster, target, copies, message, options) do
    %{retention: retention} =
      options
      |> Arguments.options!(retention: @default_retention)
      |> Arguments.check!(:retention, "milliseconds", &(is_integer(&1) and &1 > 0))

    case Process.whereis(process(cluster)) do
      nil -> {:error, :not_started}
      outbox -> GenServer.call(outbox, {:keep, target, copies, message, retention}, :infinity)
    end
  end

  @impl true
  def init(cluster) do
    # `terminate/2` must run, to wait for receivers.
    Process.flag(:trap_exit, true)
    Table.warn_unless_running(cluster, "the outbox")

    {:ok,
     %__MODULE__{
       cluster: cluster,
       outbox: Native.outbox_new(),
       sender: :crypto.strong_rand_bytes(12),
       origin: System.monotonic_time(:microsecond)
     }}
  end

  @impl true
  def handle_call({:keep, target, copies, message, retention}, _from, state) do
    case insert(state, target, copies, message, retention) do
      {:ok, state} -> {:reply, :ok, step(state, :woke)}
      {:error, text} -> {:reply, {:error, {:full, text}}, state}
    end
  end

  def handle_call(:count, _from, state), do: {:reply, map_size(state.messages), state}

  defp insert(state, target, copies, message, retention) do
    bytes = :erlang.external_size(message)

    key = :erlang.term_to_binary(target)
    group_size = if match?({:group, _group}, target), do: copies

    with {:ok, number} <-
           Native.outbox_keep(state.outbox, now(state), key, group_size, bytes, retention),
         do: {:ok, put_in(state.messages[number], {target, message})}
  end

  @impl true
  def handle_info({:timeout, timer, :wake}, %{timer: {timer, _deadline}} = state),
    do: {:noreply, step(%{state | timer: nil}, :woke)}

  def handle_info({sender, :answered, {copy, reply}}, %{sender: sender} = state) do
    if reply != :ok,
      do:
        Logger.warning(
          "#{inspect(state.cluster)}: a receiver refused a message: #{inspect(reply)}"
        )

    {:noreply, complete(state, {:answered, copy})}
  end

  def handle_info({sender, :failed, copy}, %{sender: sender} = state),
    do: {:noreply, complete(state, {:failed, copy})}

  # A stopped forwarder has reported all its copies, but a killed one has not.
  def handle_info({:EXIT, forwarder, _reason}, state) do
    forwarders = Map.reject(state.forwarders, &match?({_node, ^forwarder}, &1))
    state = step(%{state | forwarders: forwarders}, :woke)
    failed = for {copy, ^forwarder} <- state.copies, do: {:failed, copy}
    {:noreply, Enum.reduce(failed, state, &complete(&2, &1))}
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state) do
    timer = :erlang.start_timer(@drain_timeout, self(), :drain_timeout)

    case drain(state, timer) do
      0 ->
        :ok

      lost ->
        Logger.error(
          "#{inspect(state.cluster)}: outbox stopped, #{lost} undelivered messages are lost"
        )
    end
  end

  defp drain(%{messages: messages}, _timer) when messages == %{}, do: 0

  defp drain(state, timer) do
    receive do
      {:timeout, ^timer, :drain_timeout} ->
        map_size(state.messages)

      gen_call(from, _request) ->
        GenServer.reply(from, {:error, :not_started})
        drain(state, timer)

      message ->
        {:noreply, state} = handle_info(message, state)
        drain(state, timer)
    end
  end

  # ---- the state machine in the NIF

  defp complete(state, {_outcome, copy} = event),
    do: step(%{state | copies: Map.delete(state.copies, copy)}, event)

  defp step(state, event) do
    {actions, deadline} = Native.outbox_step(state.outbox, now(state), event)
    # Set the timer first, because steps triggered by the actions update it.
    Enum.reduce(actions, set_timer(state, deadline), &perform/2)
  end

  defp perform({:look, target}, state),
    do: step(state, {:found, target, receivers(state.cluster, target)})

  defp perform({:send, copy, number, receiver, oldest}, state) do
    {_target, message} = state.messages[number]
    pid = :erlang.binary_to_term(receiver)
    # A process that lost the name may still have this copy.
    with %{^copy => previous} <- state.copies, do: send(previous, {:cancel, [copy]})
    {forwarder, state} = forwarder(state, node(pid))

    # Receivers identify a sender by 16 bytes, and must treat each number series as a separate
    # sender. The last four bytes are therefore the series.
    <<series::binary-4, _rest::binary>> = <<copy::64>>
    request = {:"$tiebeam_delivery", {state.sender <> series, copy, oldest}, message}
    send(forwarder, {:call, copy, pid, request})
    sent = Map.update(state.sent, number, [copy], &[copy | &1])
    %{state | copies: Map.put(state.copies, copy, forwarder), sent: sent}
  end

  defp perform({:forget, number, undelivered}, state) do
    {{target, _message}, messages} = Map.pop!(state.messages, number)
    {copies, sent} = Map.pop(state.sent, number, [])

    state =
      %{state | messages: messages, copies: Map.drop(state.copies, copies), sent: sent}

    if undelivered > 0 do
      Logger.error(
        "#{inspect(state.cluster)}: failed to deliver a message to #{inspect(target)}: " <>
          "retention time expired"
      )

      for {_node, forwarder} <- state.forwarders, do: send(forwarder, {:cancel, copies})
    end

    state
  end

  # Returns a node's own forwarder, so that it cannot delay the other nodes. Before starting a new
  # one, stops those of disconnected nodes.
  defp forwarder(%{forwarders: forwarders} = state, node) when is_map_key(forwarders, node),
    do: {forwarders[node], state}

  defp forwarder(state, node) do
    {forwarders, disconnected} = Map.split(state.forwarders, [node() | Node.list(:connected)])
    for {_node, forwarder} <- disconnected, do: send(forwarder, :done)
    forwarder = Relay.start(nil, self(), state.sender)
    Process.link(forwarder)
    {forwarder, %{state | forwarders: Map.put(forwarders, node, forwarder)}}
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

  defp set_timer(%{timer: {_timer, deadline}} = state, deadline), do: state

  defp set_timer(state, deadline) do
    with {timer, _deadline} <- state.timer,
         do: :erlang.cancel_timer(timer, async: true, info: false)

    %{state | timer: deadline && {start_timer(state.origin + deadline), deadline}}
  end

  # Timers count whole milliseconds, and must not fire too early.
  defp start_timer(deadline),
    do: :erlang.start_timer(div(deadline + 999, 1000), self(), :wake, abs: true)

  defp now(state), do: System.monotonic_time(:microsecond) - state.origin
end
