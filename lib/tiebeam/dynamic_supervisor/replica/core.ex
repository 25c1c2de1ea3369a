defmodule Tiebeam.DynamicSupervisor.Replica.Core do
  @moduledoc false
  # Steps `tiebeam_core::dynamic_supervisor::replica`, which documents the events and effects,
  # and sends the calling process `:timer` at its deadline.

  alias Tiebeam.DynamicSupervisor.Store
  alias Tiebeam.{Native, Ring}

  # Maximum number of entries that a step may process on a normal scheduler. On a busy machine,
  # the switch to a dirty one and back takes milliseconds, during which all partitions wait.
  @max_entries 200

  # Maximum size of the states that such a step may hash, in bytes.
  @max_bytes 512 * 1024

  # Maximum number of children with which that holds for a whole partition, one of 256.
  @max_children 256 * @max_entries

  @enforce_keys [:resource, :node]
  defstruct @enforce_keys ++ [timer: nil, backlog?: false]

  @type t :: %__MODULE__{
          resource: reference,
          node: node,
          timer: {reference, deadline :: non_neg_integer} | nil,
          backlog?: boolean
        }

  @type entry ::
          {Store.id(), {generation :: non_neg_integer, counter :: non_neg_integer, node},
           {supersedes :: non_neg_integer, max_age :: non_neg_integer,
            origin :: non_neg_integer | nil, exits :: [{non_neg_integer, non_neg_integer}]},
           Store.spec() | nil, {state :: binary, age :: non_neg_integer | nil} | nil}

  @type message ::
          {:merge, sequence :: non_neg_integer, Ring.partition(), [entry]}
          | {:ack, sequence :: non_neg_integer}
          | {:check | :sync_request | :sync_reply, {boolean, [{Ring.partition(), integer}]}}

  @type event ::
          :timer
          | :stop
          | :keep_in_place
          | {:first_sync, replicas :: [node], all_answered? :: boolean}
          | {:request, pos_integer, Ring.partition(), Store.request(), wall_clock :: integer}
          | {:members, [{node, connected? :: boolean}]}
          | {:peer_up | :peer_down | :peer_expected, node}
          | {:peer_silent, node, timeout :: non_neg_integer}
          | {:message, node, message}
          | {:recover, Ring.partition(), [entry]}

  @type effect ::
          {:send, node, message}
          | {:reply, pos_integer, Store.reply() | :rejected}
          | {:changed, Ring.partition(), [Store.id()]}
          | {:conflict | :evicted, Ring.partition(), Store.id()}
          | {:stored, Ring.partition(), entry}
          | {:complete, Ring.partition(), boolean}
          | {:first_sync_done, timed_out? :: boolean}
          | {:stopped, [node]}

  @spec new :: t
  def new do
    send(self(), :timer)
    resource = Native.replica_new(node(), Native.now(), :rand.uniform(Bitwise.bsl(1, 58)))
    %__MODULE__{resource: resource, node: node()}
  end

  @doc "Returns `false` once the node's name has changed."
  @spec current?(t) :: boolean
  def current?(core), do: core.node == node()

  @doc "Handles an event, given the number of stored children. Returns `nil` if it is malformed."
  @spec step(t, event, children :: non_neg_integer) :: {[effect], t} | nil
  def step(core, event, children) do
    now = Native.now()

    stepped =
      if short?(event, core, children) or not Native.Dirty.available?(),
        do: Native.replica_step(core.resource, now, event),
        else: Native.replica_step_long(core.resource, now, event)

    with {effects, deadline, backlog?} <- stepped,
         do: {effects, %{core | backlog?: backlog?, timer: arm(core.timer, event, deadline, now)}}
  end

  defp short?(event, core, children) do
    case event do
      {:message, _node, {:merge, _sequence, _partition, entries}} ->
        length(entries) <= @max_entries and :erlang.external_size(entries) <= @max_bytes

      {:request, _id, _partition, {:save, {_key, [{_child, state, _age}]}}, _time}
      when byte_size(state) > @max_bytes ->
        false

      _any when children <= @max_children ->
        true

      {:request, _id, _partition, request, _time} ->
        elem(request, 0) not in [:load, :save, :prune]

      {:message, _node, {:ack, _sequence}} ->
        not core.backlog?

      {:members, _members} ->
        true

      _other ->
        false
    end
  end

  defp arm({_reference, at} = timer, event, deadline, _now)
       when event != :timer and at <= deadline, do: timer

  defp arm(timer, _event, deadline, now) do
    with {reference, _at} <- timer, do: Process.cancel_timer(reference)
    {Process.send_after(self(), :timer, div(max(deadline - now, 0) + 999, 1000)), deadline}
  end
end
