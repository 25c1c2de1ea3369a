defmodule Tiebeam.Placement.Failing do
  @moduledoc false
  # Publishes failing work as names of the calling process, which every node can read, even without
  # a quorum. A supervised child is `{supervisor name, id}`, and the slot of a singleton, a pool or
  # a ring is `{kind, name, slot, node}`.
  #
  # The caller must not block, so changes are asynchronous. It ignores their replies.

  alias Tiebeam.{Native, Registry, Table}

  @scope :tiebeam_failing

  @typedoc """
  `since` is when it was first listed, in milliseconds since the Unix epoch. `stored_state` is set
  if it fails to start with a handed-off state.
  """
  @type metadata :: %{
          optional(:stored_state) => boolean,
          reason: String.t(),
          since: integer,
          failures: non_neg_integer,
          missing_code: boolean
        }

  @doc "Lists work as failing, or updates its entry."
  @spec put(Tiebeam.name(), Registry.name(), metadata) :: term
  def put(cluster, name, metadata) do
    options = [scope: @scope, on_conflict: :notify, resolve: nil]

    Table.if_running(:ok, fn ->
      Registry.register_async(cluster, name, self(), metadata, options)
    end)
  end

  @spec delete(Tiebeam.name(), Registry.name()) :: term
  def delete(cluster, name) do
    Table.if_running(:ok, fn ->
      Registry.Writes.Eventual.unregister_async(Table.process(cluster), @scope, name, self())
    end)
  end

  @spec format(exit_reason :: term) :: String.t()
  def format(reason), do: reason |> Exception.format_exit() |> Native.reason_text()
end
