defmodule Tiebeam.Ring.Config do
  @moduledoc false
  # What the partitions of a `Tiebeam.Ring` on one node have in common.

  @enforce_keys [:cluster, :name, :module, :argument, :count]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          name: Tiebeam.Registry.name(),
          module: module,
          argument: term,
          count: pos_integer
        }

  @spec hands_off?(t) :: boolean
  def hands_off?(config), do: function_exported?(config.module, :handoff, 1)

  @doc "Returns whether the handler must be told of a loss, before a successor can start."
  @spec releases?(t) :: boolean
  def releases?(config), do: function_exported?(config.module, :on_release, 3)
end
