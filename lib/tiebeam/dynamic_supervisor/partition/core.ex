defmodule Tiebeam.DynamicSupervisor.Partition.Core do
  @moduledoc false
  # Wraps the NIF's partition state machine with its clock and timer.
  # `tiebeam_core::dynamic_supervisor::partition` documents the events and effects.

  alias Tiebeam.DynamicSupervisor.{Child, Config, Store}
  alias Tiebeam.Native

  # Maximum number of children that a step may process on a normal scheduler.
  @max_children 500

  # The size of a state that takes as long as one child, in bytes.
  @child_bytes 2_048

  # Maximum delay of a VM timer, in milliseconds.
  @max_delay 0xFFFFFFFF

  @enforce_keys [:resource]
  defstruct [:resource, :timer, :deadline, children: 0]

  @type t :: %__MODULE__{
          resource: Native.partition(),
          timer: reference | nil,
          deadline: non_neg_integer | nil,
          children: non_neg_integer
        }

  @type id :: Store.id()
  @type request ::
          (:terminate | :terminate_process | :discard_state | :locate | :ticket)
          | {:start, Store.spec()}
          | {:expiring, ticket :: binary, validity :: non_neg_integer, request}

  @type event ::
          (:timer | :suspend | :resume | :lost | :turn | :store_progress)
          | {:request, non_neg_integer, id, request}
          | {:store, Store.reply() | :rejected}
          | {:complete, boolean}
          | {:changed, [id] | nil}
          | {:peers, [node]}
          | {:forwarded, non_neg_integer, id, answered? :: boolean}
          | {:progress, id}
          | {:started, id, hands_off? :: boolean}
          | {:runs_elsewhere, id}
          | {:drained, id, {:state, binary} | :stateless | :failed | :kept | :gave_up}
          | {:stopping, id, timeout :: non_neg_integer}
          | {:casts_left, id, made_progress? :: boolean}
          | {:exited, id, Child.exit()}
          | {:release, Native.release_mode()}

  @type effect ::
          (:suspend | :resume | :relocate | :decline | :movable | :detach | :end_turn | :exit)
          | :read_peers
          | {:forward, non_neg_integer, id}
          | {:request_turn, children :: pos_integer}
          | {:store, Store.request()}
          | {:start, id, spec :: binary, state :: binary | nil, await_ready? :: boolean}
          | {:register | :admit | :warn_links | :stop | :kill, id}
          | {:drain, id, Native.release_mode()}
          | {:stalled, total :: non_neg_integer}
          | {:reply, non_neg_integer, id, reply}
          | {:notify, id, notice}

  @type reply ::
          (:started | :not_started | :terminated | :running | :restarting | :not_found)
          | (:rejected | :not_owner | :unknown | :forwarded | :discarded | :in_use)
          | {:already_started | :already_present, spec :: binary}
          | {:ticket, binary}
          | {:busy, limit :: pos_integer}

  @type notice ::
          (:recovered | :relocating | :gave_up | :temporary_ended | :not_deleted)
          | (:shutdown_cut_short | :casts_dropped | :crashed_with_state | :state_missing)
          | :state_consumed
          | (:move_postponed | :moved_without_state | :started_without_state | :copy_stopped)
          | {:failing | :unreadable, failures :: non_neg_integer}
          | {:state_dropped, cause :: atom}

  @spec new(Config.t()) :: t
  def new(config) do
    settings = %{
      node: node(),
      max_restarts: min(config.max_restarts, 0xFFFFFFFF),
      max_seconds: config.max_seconds,
      release_timeout: config.release_timeout,
      seed: :binary.decode_unsigned(:rand.bytes(8)),
      eventual: config.consistency == :eventual,
      delete_failing: config.on_give_up == :delete,
      moves_stateless: config.moves_stateless?
    }

    %__MODULE__{resource: Native.partition_new(settings)}
  end

  @doc "Handles an event. The caller must feed in `:timer` whenever it receives that message."
  @spec step(t, event) :: {[effect], t}
  def step(core, event) do
    now = Native.now()

    {effects, deadline, children} =
      if size(core, event) > @max_children and Native.Dirty.available?(),
        do: Native.partition_step_long(core.resource, now, event),
        else: Native.partition_step(core.resource, now, event)

    core = %{core | children: children, deadline: if(event != :timer, do: core.deadline)}
    {effects, set_timer(core, deadline, now)}
  end

  defp size(core, {:store, {:loaded, ids, children, batches}}) do
    sizes = for {_key, states} <- batches, {_id, state, _age} <- states, do: byte_size(state)
    core.children + length(ids) + length(children) + div(Enum.sum(sizes), @child_bytes)
  end

  defp size(_core, {:drained, _id, {:state, state}}), do: div(byte_size(state), @child_bytes)
  defp size(_core, event) when elem(event, 0) in [:forwarded, :progress], do: 1

  defp size(_core, {:store, {:created, _generation}}), do: 1

  defp size(_core, event)
       when elem(event, 0) in [
              :request,
              :started,
              :drained,
              :stopping,
              :casts_left,
              :exited,
              :complete
            ],
       do: 1

  defp size(core, _event), do: core.children

  # An early wake-up is harmless, and cheaper than moving the timer with each event.
  defp set_timer(%{deadline: current} = core, deadline, _now)
       when deadline == nil or (current != nil and current <= deadline),
       do: core

  defp set_timer(core, deadline, now) do
    if core.timer, do: Process.cancel_timer(core.timer, async: true, info: false)
    delay = min(div(max(deadline - now, 0) + 999, 1_000), @max_delay)
    %{core | timer: Process.send_after(self(), :timer, delay), deadline: deadline}
  end
end
