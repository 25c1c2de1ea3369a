defmodule Support.FollowerHandler do
  @moduledoc "A ring handler that records which partitions its node follows."
  use Tiebeam.Ring

  @impl true
  def on_follow(partition, name), do: :persistent_term.put({__MODULE__, name, partition}, true)

  @impl true
  def on_unfollow(partition, name), do: :persistent_term.erase({__MODULE__, name, partition})

  @doc "Returns the partitions of the ring `name` that this node follows, in order."
  def followed(name) do
    Enum.sort(for {{__MODULE__, ^name, partition}, true} <- :persistent_term.get(), do: partition)
  end

  @doc "Returns the child specification of such a ring."
  def ring(options), do: {Tiebeam.Ring, [handler: {__MODULE__, options[:name]}] ++ options}
end
