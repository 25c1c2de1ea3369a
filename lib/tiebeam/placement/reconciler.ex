defmodule Tiebeam.Placement.Reconciler do
  @moduledoc false
  # Wraps the NIF's slot reconciler with its clock and timer. The reconciler decides when to
  # claim, start, release and kill. `Tiebeam.Placement.Manager` feeds it events and
  # performs its actions. See `tiebeam_core::placement::reconciler` for the contract.

  alias Tiebeam.{Native, Table}

  # A snapshot may score each free slot for each node. This many take about two milliseconds.
  @max_scores 32_768

  # `node` is the node name that the reconciler was created with. `timer` includes its deadline.
  @enforce_keys [:resource, :node, :origin, :slots]
  defstruct @enforce_keys ++ [:timer]

  @type t :: %__MODULE__{
          resource: Native.reconciler(),
          node: node,
          origin: integer,
          slots: pos_integer,
          timer: {reference, deadline :: non_neg_integer} | nil
        }

  @spec new(Native.reconciler_settings()) :: t
  def new(settings) do
    resource = Native.reconciler_new(settings)
    origin = System.monotonic_time(:microsecond)
    %__MODULE__{resource: resource, node: node(), origin: origin, slots: settings.slots}
  end

  @doc "Returns `false` once the node's name has changed."
  @spec current?(t) :: boolean
  def current?(reconciler), do: reconciler.node == node()

  @doc "Handles an event. On `{:timeout, timer, :wake}`, the caller must feed in `:woke`."
  @spec step(t, Native.reconciler_event()) :: {[Native.reconciler_action()], t}
  def step(reconciler, event) do
    now = System.monotonic_time(:microsecond) - reconciler.origin

    {actions, deadline} =
      if long?(reconciler, event) and Native.Dirty.available?(),
        do: Native.reconciler_step_long(reconciler.resource, now, event),
        else: Native.reconciler_step(reconciler.resource, now, event)

    {actions, set_timer(reconciler, deadline, event)}
  end

  # The manager routes calls, which wait for each switch of threads.
  defp long?(reconciler, event) when elem(event, 0) == :snapshot,
    do: reconciler.slots * length(elem(event, 1)) > @max_scores

  defp long?(_reconciler, _event), do: false

  defp set_timer(%{timer: {_timer, deadline}} = reconciler, deadline, event) when event != :woke,
    do: reconciler

  defp set_timer(reconciler, deadline, _event) do
    with {timer, _deadline} <- reconciler.timer,
         do: :erlang.cancel_timer(timer, async: true, info: false)

    %{reconciler | timer: deadline && {start_timer(reconciler.origin + deadline), deadline}}
  end

  # Timers have millisecond resolution, and must not fire early.
  defp start_timer(deadline),
    do: :erlang.start_timer(div(deadline + 999, 1000), self(), :wake, abs: true)

  @typedoc "The local cluster server and its monitor, or `nil` if it is not running."
  @type server :: {pid, monitor :: reference} | nil

  @doc """
  Monitors the cluster server. Raft requests must go through this exact pid: a restarted server
  could grant a claim before this one's `:DOWN` is handled, and the reconciler would then forget
  that claim.
  """
  @spec monitor_server(Tiebeam.name()) :: server
  def monitor_server(cluster) do
    with pid when is_pid(pid) <- Process.whereis(Table.process(cluster)),
         do: {pid, Process.monitor(pid)}
  rescue
    # The whole cluster has stopped on this node.
    ArgumentError -> nil
  end

  @typedoc "A claim request issued by the reconciler."
  @type request :: {:claim, Native.slot()} | {:release_claim, Native.slot(), token :: pos_integer}
end
