defmodule Tiebeam.RustService.Route do
  @moduledoc false
  # How to reach an instance: through the owner of its channel, or else through the process on its
  # node. `:local?` says that this VM supervises it, and `:batches?` that it can batch a stream.

  defstruct [:channel, :dispatcher, local?: false, batches?: true]

  @type t :: %__MODULE__{
          channel: pid | nil,
          dispatcher: pid | nil,
          local?: boolean,
          batches?: boolean
        }
end
