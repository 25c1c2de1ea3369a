defmodule Tiebeam.StateMachine.Core do
  @moduledoc false
  # Wraps the NIF's replica with its clock and timer. Events are collected here, and cross the NIF
  # together. `tiebeam_core::state_machine` documents the events, effects and questions.

  alias Tiebeam.Native

  # Maximum size of the input that a step may process on a normal scheduler, in bytes.
  @max_short 512 * 1024

  # Cost of an event beside its binaries, in bytes.
  @event_bytes 1024

  # - `origin`: the monotonic time at which the core's clock reads 0. All times are in milliseconds.
  # - `events`: newest first. `bytes` is their cost.
  # - `serves_local?`, `saturated?`: as the last step has reported.
  @enforce_keys [:resource, :origin]
  defstruct @enforce_keys ++
              [:timer, :deadline, events: [], bytes: 0, serves_local?: false, saturated?: false]

  @type t :: %__MODULE__{}

  @typedoc "Identifies a caller, or a request to the cluster's server."
  @type id :: non_neg_integer

  @type event ::
          (:unwatched | :server_exited)
          | {:command, id, binary, deadline :: non_neg_integer}
          | {:query, id, linear? :: boolean, deadline :: non_neg_integer}
          | {:changed, key :: binary, value :: binary | nil, revision :: pos_integer}
          | {:replied, id, reply}

  @typedoc "A failure has its error in the external term format, and as text."
  @type reply ::
          {:done, revision :: non_neg_integer}
          | {:rows | :keys, Native.listing()}
          | {:failed, :differs | :full | :unknown | :other, binary, String.t()}

  @type effect ::
          {:request, id, request, timeout :: non_neg_integer}
          | {:apply, batch :: non_neg_integer | nil, commands :: binary}
          | {:acknowledge, callers :: [id]}
          | {:query, id}
          | {:refuse_commands | :refuse_queries, [id], refusal}
          | {:warn | :error, String.t()}
          | {:ask, question}

  @typedoc "A condition is the key's revision, or `nil` for any."
  @type request ::
          :barrier
          | {:watch | :list | :keys, prefix :: binary}
          | {:read, key :: binary}
          | {:put, key :: binary, value :: binary, condition :: non_neg_integer | nil}
          | {:delete, key :: binary, condition :: non_neg_integer | nil}

  @type refusal ::
          (:unknown | :restoring | :unreadable)
          | {:store, error :: binary}
          | {:busy, limit :: pos_integer}
          | {:failed | :halted, String.t()}
          | {:expired, deadline :: non_neg_integer}

  @type question ::
          (:initialize | :encode | :estimate | :observe)
          | {:restore, state :: binary, digest :: binary}
          | {:check, batch :: non_neg_integer, commands :: [binary],
             preceding :: [non_neg_integer]}
          | {:try, command :: binary}

  @type answer ::
          :applied
          | {:rejected, index :: non_neg_integer, String.t()}
          | {:encoded, state :: binary, digest :: binary}
          | {:restored, reproduced? :: boolean}
          | {:checked, [{index :: non_neg_integer, String.t()}]}
          | {:estimated, size :: pos_integer | nil}
          | {:observed, store_bytes :: non_neg_integer}
          | {:failed, String.t()}

  @typedoc "With `more`, the core has further effects."
  @type status :: %{
          revision: non_neg_integer,
          commands: non_neg_integer,
          snapshot: non_neg_integer | nil,
          size: non_neg_integer,
          reloads: non_neg_integer,
          last_error: String.t() | nil,
          failure: String.t() | nil,
          has_run: boolean,
          loading: boolean,
          unreadable: boolean,
          serves_local: boolean,
          saturated: boolean,
          pending: boolean,
          deadline: non_neg_integer | nil,
          more: boolean
        }

  @spec new(name :: binary, snapshot_every :: pos_integer, allow_data_loss? :: boolean) :: t
  def new(name, snapshot_every, allow_data_loss?) do
    <<seed::64>> = :crypto.strong_rand_bytes(8)

    resource =
      Native.machine_new(name, Atom.to_string(node()), snapshot_every, allow_data_loss?, seed)

    %__MODULE__{resource: resource, origin: System.monotonic_time(:millisecond)}
  end

  @spec now(t) :: non_neg_integer
  def now(core), do: System.monotonic_time(:millisecond) - core.origin

  @doc "Converts a time of the core to the VM's monotonic time."
  @spec monotonic(t, non_neg_integer) :: integer
  def monotonic(core, time), do: core.origin + time

  @doc "Adds an event to the next step."
  @spec push(t, event) :: t
  def push(core, event),
    do: %{core | events: [event | core.events], bytes: core.bytes + @event_bytes + size(event)}

  defp size({:command, _id, bytes, _deadline}), do: byte_size(bytes)
  defp size({:changed, _key, value, _revision}) when value != nil, do: byte_size(value)
  defp size({:replied, _id, {tag, _listing}}) when tag in [:rows, :keys], do: @max_short
  defp size({:encoded, state, _digest}), do: byte_size(state)
  defp size(_other), do: 0

  @doc "Returns whether so many events wait that they should not be held back."
  @spec backlog?(t) :: boolean
  def backlog?(core), do: core.bytes > @max_short

  @doc """
  Passes on the answer to the last question, if any, and the events. The caller gets the message
  `:timer` when the next step is due, and must then call `expire/1`.
  """
  @spec step(t, answer | nil) :: {[effect], status, t}
  def step(%{resource: resource} = core, answer) do
    {now, events} = {now(core), Enum.reverse(core.events)}

    {effects, status} =
      if core.bytes + size(answer) > @max_short and Native.Dirty.available?(),
        do: Native.machine_step_long(resource, now, answer, events),
        else: Native.machine_step(resource, now, answer, events)

    %{serves_local: serves_local?, saturated: saturated?} = status
    core = %{core | events: [], bytes: 0, serves_local?: serves_local?, saturated?: saturated?}
    {effects, status, set_timer(core, status.deadline, now)}
  end

  @spec expire(t) :: t
  def expire(core), do: %{core | deadline: nil}

  # An early wake-up is harmless, and cheaper than moving the timer with each step.
  defp set_timer(%{deadline: current} = core, deadline, _now)
       when deadline == nil or (current != nil and current <= deadline),
       do: core

  defp set_timer(core, deadline, now) do
    if core.timer, do: Process.cancel_timer(core.timer, async: true, info: false)
    delay = min(max(deadline - now, 0), 0xFFFFFFFF)
    %{core | timer: Process.send_after(self(), :timer, delay), deadline: deadline}
  end
end
