defmodule Tiebeam.Placement.Keeper do
  @moduledoc false
  # Wraps the NIF's slot reconciler with its clock and timer. The reconciler decides when to
  # claim, start, release and kill. `Tiebeam.Placement.Manager` and `Tiebeam.Singleton` feed it
  # events and perform its actions. See `tiebeam_core::placement::keeper` for the contract.

  alias Tiebeam.{Codec, Leadership, Native, Table}
  alias Tiebeam.Placement.{Participant, Policy}

  # `node` is the node name that the reconciler was created with. `long?` is whether the next step
  # may be slow, and `timer` includes its deadline.
  @enforce_keys [:value, :node, :origin]
  defstruct @enforce_keys ++ [:timer, long?: false]

  @type t :: %__MODULE__{
          value: Native.keeper(),
          node: node,
          origin: integer,
          timer: {reference, due :: non_neg_integer} | nil,
          long?: boolean
        }

  @doc """
  Creates a reconciler from `t:Tiebeam.Native.keeper_settings/0`. The defaults suit a single slot.
  """
  @spec new(map) :: t
  def new(settings) do
    defaults = %{
      slots: 1,
      most: 1,
      supervising: false,
      policy: Policy.native(%Policy{}),
      participant: Participant.native(node(), %Participant{}),
      followers: 0,
      settle: 0,
      start_timeout: nil,
      release_timeout: nil,
      lost_timeout: 50,
      max_restarts: 0,
      max_seconds: 1
    }

    value = Native.keeper_new(Map.merge(defaults, settings))
    %__MODULE__{value: value, node: node(), origin: System.monotonic_time(:microsecond)}
  end

  @doc """
  Feeds an event to the reconciler in `host`, the process state, and performs its actions.

  `carry_out` performs an action and returns its immediate events. `why` is the event's cause, for
  actions that need it. `renew` resets the state after a release upgrade loads a different NIF, or
  after the node name changes. When the process receives `{:timeout, timer, :wake}`, it must feed
  in `:woke`.
  """
  @spec tell(host, Native.keeper_event(), why :: term, (host -> host), carry_out) :: host
        when host: struct,
             carry_out: (Native.keeper_action(), host -> {[Native.keeper_event()], host})
  def tell(%{ended?: true} = host, _event, _why, _renew, _carry_out), do: host

  def tell(host, event, why, renew, carry_out) do
    cond do
      current?(host.keeper) ->
        {actions, keeper} = step(host.keeper, event)

        {events, host} =
          Enum.flat_map_reduce(actions, %{host | keeper: keeper, why: why}, carry_out)

        Enum.reduce(events, host, &tell(&2, &1, nil, renew, carry_out))

      # All other events concern the previous reconciler's slots and claims.
      event == :stop or match?({:ordered, _order, _call}, event) ->
        host |> renew.() |> tell(event, why, renew, carry_out)

      true ->
        renew.(host)
    end
  end

  defp current?(keeper), do: keeper.node == node() and Native.current?(keeper.value)

  defp step(keeper, event) do
    now = System.monotonic_time(:microsecond) - keeper.origin

    {actions, deadline, long?} =
      if keeper.long? or match?({:seen, _participants, _held, _led, _able, _alike}, event),
        do: Native.keeper_step_long(keeper.value, now, event),
        else: Native.keeper_step(keeper.value, now, event)

    {actions, wake_at(%{keeper | long?: long?}, deadline, event)}
  end

  defp wake_at(%{timer: {_timer, due}} = keeper, due, event) when event != :woke, do: keeper

  defp wake_at(keeper, due, _event) do
    with {timer, _due} <- keeper.timer, do: :erlang.cancel_timer(timer, async: true, info: false)
    %{keeper | timer: due && {start_timer(keeper.origin + due), due}}
  end

  # Timers have millisecond resolution, and must not fire early.
  defp start_timer(due), do: :erlang.start_timer(div(due + 999, 1000), self(), :wake, abs: true)

  @typedoc "The local cluster server and its monitor, or `nil` if it is not running."
  @type server :: {pid, monitor :: reference} | nil

  @doc """
  Monitors the cluster server. Raft requests must go through this exact pid: a restarted server
  could grant a claim before this one's `:DOWN` is handled, and the reconciler would then forget
  that claim.
  """
  @spec watch_server(Tiebeam.name()) :: server
  def watch_server(cluster) do
    with pid when is_pid(pid) <- Process.whereis(Table.process(cluster)),
         do: {pid, Process.monitor(pid)}
  rescue
    # The whole cluster has stopped on this node.
    ArgumentError -> nil
  end

  @typedoc "A Raft request issued by the reconciler."
  @type question :: {:claim, Native.slot()} | {:give_back, Native.slot(), token :: pos_integer}

  @doc """
  Performs a `:claim` or `:give_back` action for an encoded claim name. `server` is the result of
  `watch_server/1`. The caller receives `{reference, answer}`. Other nodes see the metadata while
  the caller holds the claim. A retained claim is suspended, not lost, when the lease runs out.
  """
  @spec ask(Native.keeper_action(), server, name :: binary, metadata :: term, retain? :: boolean) ::
          {reference, question}
  def ask({:claim, slot, wait, in_line}, server, name, metadata, retain?) do
    value = Leadership.holder(self(), metadata)
    command = {:acquire, :singleton, name, value, nil, Codec.encode(self()), in_line}
    command = if retain?, do: {:with, command, %{retention: :reacquire}}, else: command
    {ask_group(server, command, wait, self()), {:claim, slot}}
  end

  def ask({:give_back, slot, token, wait}, server, name, _metadata, _retain?),
    do:
      {ask_group(server, {:release, :singleton, name, token}, wait, nil),
       {:give_back, slot, token}}

  # Without a server, synthesizes the reply.
  defp ask_group(nil, _command, _wait, _pid) do
    reference = make_ref()
    send(self(), {reference, :unknown})
    reference
  end

  defp ask_group({server, _monitor}, command, wait, pid),
    do: Leadership.ask_async(server, command, wait, pid)

  @doc """
  Converts a Raft reply to a reconciler event. Some replies only mean that the request may succeed
  if retried.
  """
  @spec answered(question, Native.group_answer() | {:error, term}) :: Native.keeper_event()
  def answered({:claim, slot}, {:done, token}), do: {:granted, slot, token}
  def answered({:claim, slot}, {:held, _value, _token}), do: {:refused, slot, :held}

  def answered({:claim, slot}, answer),
    do: {:refused, slot, if(unanswered?(answer), do: :unanswered, else: :denied)}

  def answered({:give_back, slot, token}, answer),
    do: {:given_back, slot, token, not unanswered?(answer)}

  defp unanswered?(answer) when answer in [:no_leader, :unknown], do: true
  defp unanswered?({reason, _of}), do: reason in [:busy, :full, :not_founded]
  defp unanswered?(_answer), do: false
end
