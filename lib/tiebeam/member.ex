defmodule Tiebeam.Member do
  @moduledoc """
  The local view of a cluster member.
  """

  @enforce_keys [:node, :kind, :status, :creation, :incarnation, :metadata, :round_trip]
  defstruct @enforce_keys

  @typedoc """
  - `:node` - the node name. There is one member per name.
  - `:kind` - `:beam` for a BEAM node with the package, `:rust` for a Rust node, or `:plain` for a
    BEAM node without the package, whose kernel is pinged by up to three members (its guardians).
  - `:status` - `:alive`, `:suspect` (recently unresponsive), `:dead` (down without leaving) or
    `:left`.
  - `:creation` - identifies the node instance (`:erlang.system_info(:creation)` on that node), or
    0 if unknown.
  - `:incarnation` - the SWIM incarnation number, which increases within one creation.
  - `:metadata` - the member's metadata, empty by default. See `Tiebeam.set_metadata/2`.
  - `:round_trip` - the smoothed round-trip time, in microseconds. `nil` before the first ack, and
    for the local node. At most one second older than the cluster's last message or timer.
  """
  @type t :: %__MODULE__{
          node: node,
          kind: :beam | :rust | :plain,
          status: status,
          creation: non_neg_integer,
          incarnation: non_neg_integer,
          metadata: binary,
          round_trip: non_neg_integer | nil
        }

  @typedoc "A member's status in the local view."
  @type status :: :alive | :suspect | :dead | :left
end
