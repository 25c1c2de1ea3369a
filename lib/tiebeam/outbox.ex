defmodule Tiebeam.Outbox do
  @moduledoc """
  Sends messages that must not get lost: the sender's node keeps each one until its receiver has handled it.

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Outbox, cluster: MyApp.Cluster}
      ]

      :ok = Tiebeam.Outbox.send(MyApp.Cluster, "billing", {:charge, 7, 20})     # to the process with this name
      {:ok, 3} = Tiebeam.Outbox.publish(MyApp.Cluster, "caches", {:drop, 7})    # to all members of this group

  The receiver passes the message to `Tiebeam.Inbox`, and may be on any node, BEAM or Rust. If it has restarted, moved to another node, or
  was cut off, the message is sent again.

  ## What is promised

  - A message is handled at least once, if the sender's node and its outbox live until then, and a receiver appears within the option
    `:keep`. The log has the messages that were given up.
  - It is handled once by all processes that had the name on one node. It may be handled a second time if its receiver crashed while it
    handled it, or if the name moved to another node before the answer arrived. A process that lost the
    name has five seconds to answer before its messages go to the new holder.
  - A member of a group that ended before it handled the message has a successor: the next member that has not had the message.
  - Messages to one name arrive in the order in which they were sent, also when the name moves.
    Later messages overtake only one that has failed four times, so that it cannot block them.
  - Messages to a group arrive in order, except those that are sent again.

  The messages are in the memory of the sender's node, and *are lost with it*. When the outbox is stopped in good order, it waits for five
  seconds until they are handled. If a message must survive its sender, write it to `Tiebeam.KV` or a database first.

  ## Limits

  An outbox keeps 65,536 messages, and 64 MiB. Beyond that `send/4` returns `{:error, {:full, text}}`. A message to a group counts once for
  each member.

  ## Options

  - `:cluster` - the name of the cluster. Required. A node has one outbox for each cluster.
  """

  use GenServer

  require Logger

  alias Tiebeam.{Arguments, Group, Native, Registry}
  alias Tiebeam.Outbox.Courier

  @typedoc """
  The reason why a message was not taken: too many are kept, no outbox runs on this node, or no process can have this name; see
  `Tiebeam.Registry.validate_name/1`.
  """
  @type error :: {:full, String.t()} | :not_started | Registry.invalid()

  # An hour, in milliseconds.
  @keep 3_600_000

  # How long a stopping outbox waits for receivers, in milliseconds; its supervisor waits a little longer.
  @farewell 5_000

  # `messages` has the target, the content, the number of copies and the time of each message. `couriers` has for each node the process
  # that calls receivers there, `copies` the courier of each copy that is under way, and `sent` the copies of each message that were sent.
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
  Sends a message to the process that has a name in `Tiebeam.Registry`, now or later. Returns when the message is kept. The option `:keep`
  is the time after which it is given up, in milliseconds, by default an hour.
  """
  @spec send(Tiebeam.name(), Registry.name(), message :: term, keep: pos_integer) ::
          :ok | {:error, error}
  def send(cluster, name, message, options \\ []) do
    with :ok <- Registry.validate_name(name),
         do: keep(cluster, {:name, name}, 1, message, options)
  end

  @doc """
  Sends a message to each process that is now in a group of `Tiebeam.Group`, as far as this node knows. Returns the number of these
  processes. The options are those of `send/4`.
  """
  @spec publish(Tiebeam.name(), Registry.name(), message :: term, keep: pos_integer) ::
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

  @doc "Returns how many messages are kept, in which a message to a group counts once."
  @spec count(Tiebeam.name()) :: non_neg_integer
  def count(cluster), do: GenServer.call(process(cluster), :count)

  defp keep(cluster, target, copies, message, options) do
    %{keep: time} =
      options
      |> Arguments.options!(keep: @keep)
      |> Arguments.check!(:keep, "milliseconds", &(is_integer(&1) and &1 > 0))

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

  # Begins with the messages that are there. Another native library knows nothing of them.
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

  # A courier that was stopped has told of all its copies. One that was killed has not.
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
        Logger.error("#{inspect(state.cluster)}: #{lost} messages are lost with their outbox")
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

  # ---- the rules, in the native library

  defp ended(state, {_how, copy} = event),
    do: step(Map.put(state, :copies, Map.delete(copies(state), copy)), event)

  # A state from before an upgrade may lack them.
  defp copies(state), do: Map.get(state, :copies, %{})
  defp sent(state), do: Map.get(state, :sent, %{})

  defp current(state), do: if(Native.current?(state.outbox), do: state, else: renew(state))

  defp step(state, event) do
    # After `renew/1` no copy has the number of the event.
    {state, event} =
      if Native.current?(state.outbox), do: {state, event}, else: {renew(state), :woke}

    {actions, due} = Native.outbox_step(state.outbox, now(state), event)
    # Steps that follow from the actions set a later time.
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

    # Receivers know a sender by 16 bytes, and take each series of numbers for a sender of its own. So the series is the last four.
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
        "#{inspect(state.cluster)}: a message to #{inspect(target)} was given up: its time is over"
      )

      for {_node, courier} <- state.couriers, do: Courier.hang_up(courier, copies)
    end

    state
  end

  # Returns the courier for a node. Before another one starts, those of nodes that are gone end.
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
    # The cluster does not run at present.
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
