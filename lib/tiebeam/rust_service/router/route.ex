defmodule Tiebeam.RustService.Router.Route do
  @moduledoc false
  # How to reach an instance: through the owner of its channel, or else through the process on its
  # node. `:local?` says that this VM supervises it. A route has the default `:timeout` if calls may
  # take it without asking the `Router`.
  #
  # On the channel, structs are `Rows`. The module `:service` converts them, and `:plans` is the
  # digest of the executable's plans, if it has any.

  defstruct [:channel, :dispatcher, :timeout, :service, :plans, local?: false]

  @type t :: %__MODULE__{
          channel: pid | nil,
          dispatcher: pid | nil,
          timeout: timeout | nil,
          service: module | nil,
          plans: non_neg_integer | nil,
          local?: boolean
        }
end
