defmodule Tiebeam.Test.Node do
  @moduledoc """
  A node that a test started: see `Tiebeam.Test`.
  """

  @derive {Inspect, except: [:cookie]}
  @enforce_keys [:node, :kind, :cookie, :process]
  defstruct @enforce_keys ++ [:os_pid]

  @typedoc """
  - `:node` - the node name.
  - `:kind` - `:beam` or `:rust`.
  - `:cookie` - the node's cookie.
  - `:process` - the local process that controls the node: OTP's `:peer` for a BEAM node, or a
    `Tiebeam.Command` for a Rust node.
  - `:os_pid` - the node's OS pid.
  """
  @type t :: %__MODULE__{
          node: node,
          kind: :beam | :rust,
          cookie: atom,
          process: pid,
          os_pid: pos_integer
        }
end
