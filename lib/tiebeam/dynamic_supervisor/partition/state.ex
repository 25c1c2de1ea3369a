defmodule Tiebeam.DynamicSupervisor.Partition.State do
  @moduledoc false
  # The state of a `Tiebeam.DynamicSupervisor.Partition`.

  alias Tiebeam.{Native, Registry}
  alias Tiebeam.DynamicSupervisor.{Entry, Store, Writer}

  @enforce_keys [:cluster, :name, :store, :max_restarts, :max_seconds, :limits]
  defstruct @enforce_keys ++
              [:manager, :place, :writer, :released_at, ownership: :owned, stale?: false] ++
              [entries: %{}, runners: %{}, queue: :queue.new(), starting: MapSet.new()]

  @typedoc """
  `runners` maps runners to child ids. `queue` holds the ids waiting to start, and `starting`
  those being started. `stale?` is set when another node has changed the children.
  """
  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          name: Registry.name(),
          store: module,
          max_restarts: non_neg_integer,
          max_seconds: pos_integer,
          limits: Native.child_limits(),
          manager: pid | nil,
          place: Store.place() | nil,
          writer: Writer.t() | nil,
          released_at: integer | nil,
          ownership: :owned | :releasing | :lost,
          stale?: boolean,
          entries: %{Registry.name() => Entry.t()},
          runners: %{pid => Registry.name()},
          queue: :queue.queue(Registry.name()),
          starting: MapSet.t(Registry.name())
        }

  @doc "Sets fields of a child's entry."
  @spec update(t, Registry.name(), keyword) :: t
  def update(state, id, fields), do: update_in(state.entries[id], &struct!(&1, fields))

  @spec write(t, Writer.write()) :: t
  def write(state, write), do: %{state | writer: Writer.push(state.writer, write)}

  @spec drop_state(t, Registry.name(), Store.state() | nil) :: t
  def drop_state(state, id, handed),
    do: %{state | writer: Writer.drop_state(state.writer, id, handed)}

  @doc "Returns the core's clock, in milliseconds."
  @spec now :: non_neg_integer
  def now, do: div(Native.now(), 1_000)
end
