defmodule Tiebeam.StateMachine.Writer do
  @moduledoc false
  # Decides when a replica may write a snapshot. A snapshot replaces the commands, so whatever its
  # writer drops is lost for all replicas. The Rust counterpart is
  # `native/tiebeam_node/src/placement/machine/writer.rs`, and both replay the test vectors in
  # `machine_writer.txt`.
  #
  # Two labels show who wrote the state. A snapshot's id ends in `-KIND`, which is `beam` or `rust`.
  # The key of a batch that may be the first ends in `-KIND-DIGEST`, with the hexadecimal digest of
  # the sender's initial state. Snapshots and batches that earlier releases stored have no labels.
  # Without a label, BEAM replicas go first, because they can hold any term.
  #
  # For the same reason, a BEAM replica that ran before the first command goes first, whoever sent
  # that command: a new Rust port must not take the state over by being the first to write. A Rust
  # replica cannot know of such a replica, so it goes second while there is any BEAM member.

  alias Tiebeam.StateMachine.{Encoding, Log}

  @typedoc """
  When a replica writes a snapshot:

  - `:first` - at a checkpoint after its own command, or if that command's node fails to.
  - `:second` - once the replicas in the other language have had their time, or space runs low.
  - `:last` - likewise, but after all others. The replica loses data, but a new release may mean to.
  - `:never` - the replica loses data of replicas in the other language.
  """
  @type priority :: :first | :second | :last | :never

  @doc "Returns the priority after a snapshot."
  @spec after_snapshot(Log.snapshot(), reproduced? :: boolean) :: priority
  def after_snapshot(%{id: id}, reproduced?) do
    case {String.ends_with?(id, "-rust"), reproduced?} do
      {false, true} -> :first
      {true, true} -> :second
      {false, false} -> :last
      {true, false} -> :never
    end
  end

  @doc """
  Returns the priority for the first snapshot, given the key of the first batch, a function that
  digests this replica's initial state, and whether this replica was running before that batch.
  """
  @spec after_first_batch(key :: binary, initial :: (-> binary), running? :: boolean) :: priority
  def after_first_batch(key, initial, running?) do
    case key |> String.split("/") |> List.last() |> String.split("-") do
      _label when running? -> :first
      [_number, "rust", digest] -> if digest == initial.(), do: :second, else: :never
      _other -> :first
    end
  end

  @doc "Returns how long a replica awaits a snapshot from those with a higher priority."
  @spec delay(priority, first :: pos_integer) :: pos_integer
  def delay(:first, first), do: first
  def delay(:second, first), do: 3 * first
  def delay(_priority, first), do: 5 * first

  @doc "Returns the id for a new snapshot."
  @spec snapshot_id() :: binary
  def snapshot_id, do: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower) <> "-beam"

  @doc "Returns the key suffix of a batch that may be the first."
  @spec batch_label(module, initial :: term) :: binary
  def batch_label(module, initial), do: "-beam-" <> digest(module, initial)

  @doc "Returns the hexadecimal digest of a state, as in a label."
  @spec digest(module, state :: term) :: binary
  def digest(module, state) do
    bytes = state |> module.snapshot() |> Encoding.encode()
    Base.encode16(:erlang.md5(bytes), case: :lower)
  rescue
    # Only the states at checkpoints must have a snapshot.
    _error -> ""
  end

  @doc "Returns whether `own` equals `stored`, except for keys that it adds to maps."
  @spec preserves?(stored :: term, own :: term) :: boolean
  def preserves?([stored | rest], [own | own_rest]),
    do: preserves?(stored, own) and preserves?(rest, own_rest)

  def preserves?(same, same), do: true

  def preserves?(%{} = stored, %{} = own) do
    Enum.all?(Map.to_list(stored), fn {key, value} ->
      is_map_key(own, key) and preserves?(value, Map.fetch!(own, key))
    end)
  end

  def preserves?(stored, own) when is_tuple(stored) and is_tuple(own),
    do: preserves?(Tuple.to_list(stored), Tuple.to_list(own))

  def preserves?(_stored, _own), do: false
end
