defmodule Tiebeam.Server.Core do
  @moduledoc false
  # The core with its clock and its timer: which scheduler it runs on, and when it is woken.
  #
  # The messages in the mailbox are taken before the clock is read. So the core gets them before a late timer, and sees how late the timer
  # is.

  alias Tiebeam.Native

  # The pause between two messages with registrations, in microseconds. The first registration is sent at once, and later ones are
  # collected: a message costs this node and the others as much as a few registrations do.
  @gather 1_000

  # The same pause after a turn with at least `@many` requests. Then more of them wait, and the callers are better served by fewer messages.
  @gather_many 5_000
  @many 32

  # `cluster` is the native value, and `node` the name that it was created for. Its time is in microseconds since `origin`. `flushed` is the
  # time at which registrations were last sent. `timer` is a pair of the deadline and its timer. `heir` is the process that frees it if the
  # server is killed.
  @enforce_keys [:cluster, :node, :origin, :heir]
  defstruct @enforce_keys ++ [:timer, flushed: -@gather]

  @spec new(Native.settings(), origin :: non_neg_integer) :: struct
  def new(settings, origin) do
    {:ok, cluster} = Native.new(settings)

    %__MODULE__{
      cluster: cluster,
      node: settings.node,
      origin: origin,
      heir: start_heir(cluster, self())
    }
  end

  # Without an heir the VM would free the core of a killed server on a normal scheduler. The heir hibernates, so it runs no code that a
  # reload could purge.
  defp start_heir(cluster, server) do
    spawn(fn ->
      Process.monitor(server)
      Process.hibernate(__MODULE__, :inherit, [cluster])
    end)
  end

  @doc "Runs in the heir when it wakes."
  @spec inherit(Native.cluster()) :: :ok | nil
  def inherit(cluster) do
    receive do
      {:DOWN, _monitor, :process, _server, _reason} -> close(cluster)
      :closed -> :ok
    end
  end

  defp close(cluster), do: if(Native.current?(cluster), do: Native.close(cluster))

  @doc "Notes that the timer has fired."
  def woken(core), do: %{core | timer: nil}

  @doc "Ends the timer of a core that is no longer used, and frees its memory. A core of an earlier library is left to that library."
  def stop(core) do
    close(core.cluster)
    # A core that an earlier release made has no heir.
    with %{heir: heir} <- core, do: send(heir, :closed)
    cancel_timer(core)
  end

  @doc """
  Passes events to the core, and what the core wants to `carry_out`, which returns the further events that this causes.
  """
  @spec turn(struct, [Native.event()], host, (Native.ready(), host -> {[Native.event()], host})) ::
          {struct, host}
        when host: term
  def turn(core, events, host, carry_out) do
    now = Native.now() - core.origin
    # While there is much to do, the registry's messages are collected, so that there are fewer.
    own = Enum.count(events, &own?/1)
    gather? = own > 0 and now - core.flushed < if(own < @many, do: @gather, else: @gather_many)

    # A turn for the messages of other nodes, such as acknowledgements, must not delay the next registration.
    core = if not gather? and (own > 0 or events == []), do: %{core | flushed: now}, else: core
    events = if gather?, do: events, else: events ++ [:woke]

    {deadline, host} = step(core.cluster, now, events, host, carry_out)

    core =
      cond do
        deadline == nil or deadline > now -> wake_at(core, deadline)
        gather? -> wake_at(core, core.flushed + @gather)
        # The core has more to do, but other messages must have their turn.
        true -> wake_at(core, now)
      end

    {core, host}
  end

  defp step(cluster, now, events, host, carry_out) do
    {ready, deadline, rest} = Native.step_briefly(cluster, now, events)
    {caused, host} = carry_out.(ready, host)

    case {caused, rest} do
      {[], []} ->
        {deadline, host}

      {caused, []} ->
        step(cluster, now, caused, host, carry_out)

      # The time was over. Another brief step costs less than the way to a dirty scheduler and back.
      {caused, rest} when length(rest) < length(events) ->
        step(cluster, now, caused ++ rest, host, carry_out)

      {caused, rest} ->
        step_long(cluster, now, caused ++ rest, host, carry_out)
    end
  end

  defp step_long(cluster, now, events, host, carry_out) do
    {ready, deadline} = Native.step(cluster, now, events)

    case carry_out.(ready, host) do
      {[], host} -> {deadline, host}
      {caused, host} -> step(cluster, now, caused, host, carry_out)
    end
  end

  # Whether an event is about an entry or a request of this node.
  defp own?({:asked, _call, command}) when is_tuple(command),
    do: elem(command, 0) not in [:set_metadata, :broadcast]

  defp own?({:claimed, _row, _claim}), do: true
  defp own?({:exited, _pid}), do: true
  defp own?(_event), do: false

  # Timers have a resolution of a millisecond, so the time is rounded up. A timer that is too early is kept, because deadlines are often
  # postponed.
  defp wake_at(%{timer: {early, _timer}} = core, deadline)
       when is_integer(deadline) and early <= deadline,
       do: core

  defp wake_at(core, nil), do: cancel_timer(core)

  defp wake_at(core, deadline) do
    # Timers stand still while the machine is suspended. The next message after that makes the core notice
    # late deadlines.
    left = core.origin + deadline - Native.now()
    at = -Integer.floor_div(-(System.monotonic_time(:microsecond) + left), 1000)
    %{cancel_timer(core) | timer: {deadline, :erlang.start_timer(at, self(), :wake, abs: true)}}
  end

  defp cancel_timer(core) do
    with {_deadline, timer} <- core.timer,
         do: :erlang.cancel_timer(timer, async: true, info: false)

    %{core | timer: nil}
  end
end
