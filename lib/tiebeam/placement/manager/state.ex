defmodule Tiebeam.Placement.Manager.State do
  @moduledoc false
  # The state of a `Tiebeam.Placement.Manager.Server`.
  #
  # - `slots`: `{runner, status}` by slot number. `status` is `:open` while the runner accepts
  #   calls, then `:failing`, `:interrupted` or `{:released, reason}`. `runners` is the reverse map.
  # - `detached`: the former slot of each runner that outlives its claim.
  # - `spans`: each slot's telemetry span.
  # - `pending`: claim requests, by reference. `calls`: admin requests with their callers, by id.
  #   `drains`: callers that wait for the detached runners.
  # - `server`: the cluster server and its monitor.
  # - `import_watch`: the pending request to watch for imports.
  # - `workers`: workers reported by runners, which must be in a process group.
  # - `children`: the child, if any, of each `Tiebeam.Placement.Worker` runner that has started.
  #   `listed`: the same children, with their ids, types and modules.
  # - `token`: a singleton's current token. `started?`: whether a start has ever finished.
  # - `suspended`: while the lease is unconfirmed, the deadline for suspending the work.
  # - `interrupted?`: whether a singleton keeps its claim without a runner, until it is confirmed.
  # - `cordoned?`, `pinned`: what an operator requested. The node also advertises a cordon and
  #   pins for other reasons.
  # - `retired?`: whether the application has drained this node, which no operator can undo.
  # - `excluded?`: whether this is a supervisor that belongs to another kind of node.
  # - `mismatches`: the settings that differ between the participants.
  # - `partitions`: a ring's `Tiebeam.Placement.Manager.Partitions`.
  # - `casts`: a ring's `Tiebeam.Placement.Manager.Casts`.
  # - `left_casts`: see `Tiebeam.Placement.Manager.Workers`.
  # - `crash_loops`: see `Tiebeam.Placement.Manager.CrashLoops`.

  alias Tiebeam.Placement.Manager.Requests
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Table

  @enforce_keys [:manager, :attributes]
  defstruct @enforce_keys ++
              [:reconciler, :server, :follower, :cause, :import_watch, :token, :suspended] ++
              [pending: %{}, slots: %{}, runners: %{}, detached: %{}, spans: %{}] ++
              [partitions: nil, crash_loops: %{}, left_casts: nil] ++
              [workers: %{}, children: %{}, listed: %{}, started?: false, interrupted?: false] ++
              [requests: %Requests{}, notices: %{}, calls: %{}, next_call_id: 0, drains: []] ++
              [pinned: [], cordoned?: false, retired?: false, excluded?: false, casts: nil] ++
              [mismatches: [], exit_reason: :normal, stopping?: false, stopped?: false]

  @type t :: %__MODULE__{}

  @doc "Whether a `Tiebeam.Placement.Manager` is that of a dynamic supervisor."
  defguard is_dynamic_supervisor(manager)
           when manager.kind == :ring and manager.retain and manager.ring == nil

  @spec log(t, String.t()) :: :ok
  def log(%{manager: %{cluster: cluster}}, text),
    do: Reporter.log(Table.Config.reporter(cluster), :warning, "#{inspect(cluster)}: #{text}")

  @spec describe(t) :: String.t()
  def describe(%{manager: manager}) when is_dynamic_supervisor(manager),
    do: "the supervisor #{inspect(manager.name)}"

  def describe(%{manager: manager}), do: "the #{manager.kind} #{inspect(manager.name)}"

  @spec describe(t, slot :: non_neg_integer) :: String.t()
  def describe(%{manager: %{kind: :ring} = manager}, slot),
    do: "partition #{slot} of the ring #{inspect(manager.name)}"

  def describe(%{manager: %{kind: :singleton}} = state, 0), do: describe(state)

  def describe(%{manager: manager}, slot),
    do: "worker #{slot} of the pool #{inspect(manager.name)}"
end
