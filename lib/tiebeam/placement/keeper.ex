defmodule Tiebeam.Placement.Keeper do
  @moduledoc false
  # The keeper of a node's slots in the native library, with its clock and its timer. It decides when to claim, start, release and kill;
  # `Tiebeam.Placement.Manager` and `Tiebeam.Singleton` tell it what happens, and carry out its actions. The contract is that of
  # `tiebeam_core::placement::keeper`.

  alias Tiebeam.{Codec, Leadership, Native, Table}
  alias Tiebeam.Placement.{Participant, Policy}

  # `node` is the name of this node that the keeper knows. `long?` says whether the next step may take long, and `timer` has the time for
  # which it is set.
  @enforce_keys [:value, :node, :origin]
  defstruct @enforce_keys ++ [:timer, long?: false]

  @type t :: %__MODULE__{
          value: Native.keeper(),
          node: node,
          origin: integer,
          timer: {reference, due :: non_neg_integer} | nil,
          long?: boolean
        }

  @doc "Creates a keeper. The settings are those of `t:Tiebeam.Native.keeper_settings/0`; the defaults are for one slot."
  @spec new(map) :: t
  def new(settings) do
    defaults = %{
      slots: 1,
      most: 1,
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
  Tells the keeper in the state of its process what happened, and carries out its actions. `carry_out` returns the events that answer an
  action at once. `why` is the reason behind the event, for actions that need it. `renew` begins anew: it is called when an upgrade of the
  release brought another native library, and when this node got its name. The process gets `{:timeout, timer, :wake}` when it must tell
  the keeper `:woke`.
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

      # All else happened to the slots and claims of the last keeper.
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

  # Timers count whole milliseconds, and must not fire too early.
  defp start_timer(due), do: :erlang.start_timer(div(due + 999, 1000), self(), :wake, abs: true)

  @typedoc "The cluster's server on this node with its monitor, or `nil` if there is none."
  @type server :: {pid, monitor :: reference} | nil

  @doc """
  Monitors the cluster's server. The group must be asked through this very process: the next server may grant a claim before the end of
  this one is told, and the keeper would then forget that claim.
  """
  @spec watch_server(Tiebeam.name()) :: server
  def watch_server(cluster) do
    with pid when is_pid(pid) <- Process.whereis(Table.process(cluster)),
         do: {pid, Process.monitor(pid)}
  rescue
    # The whole cluster has ended on this node.
    ArgumentError -> nil
  end

  @typedoc "A request to the group that the keeper demanded."
  @type question :: {:claim, Native.slot()} | {:give_back, Native.slot(), token :: pos_integer}

  @doc """
  Carries out the actions `:claim` and `:give_back` for a claim with this encoded name. `server` is the result of `watch_server/1`. The
  answer comes as `{reference, answer}`. Other nodes see the metadata while the caller has the claim.
  """
  @spec ask(Native.keeper_action(), server, name :: binary, metadata :: term) ::
          {reference, question}
  def ask({:claim, slot, wait, in_line}, server, name, metadata) do
    value = Leadership.holder(self(), metadata)
    command = {:acquire, :singleton, name, value, nil, Codec.encode(self()), in_line}
    {ask_group(server, command, wait, self()), {:claim, slot}}
  end

  def ask({:give_back, slot, token, wait}, server, name, _metadata),
    do:
      {ask_group(server, {:release, :singleton, name, token}, wait, nil),
       {:give_back, slot, token}}

  # The answer comes as if there was a server.
  defp ask_group(nil, _command, _wait, _pid) do
    reference = make_ref()
    send(self(), {reference, :unknown})
    reference
  end

  defp ask_group({server, _monitor}, command, wait, pid),
    do: Leadership.ask_async(server, command, wait, pid)

  @doc "Returns what the keeper must know of the group's answer. Some answers only mean that the same request may succeed later."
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
