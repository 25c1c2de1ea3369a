defmodule Tiebeam.Placement.View do
  @moduledoc false
  # A node's view of a ring or pool, in the core's representation.

  alias Tiebeam.Native
  alias Tiebeam.Placement.{Participant, Policy}
  alias Tiebeam.Registry.Name

  @doc "Builds the view. `held` maps each assigned slot to its node."
  @spec new(
          Tiebeam.Registry.name(),
          slots :: pos_integer,
          max_per_node :: pos_integer,
          Policy.t(),
          held :: %{non_neg_integer => node},
          %{node => Participant.t()}
        ) :: Native.view()
  def new(task, slots, max_per_node, policy, held, participants) do
    {:ok, name} = Name.encode(task)
    holders = for slot <- 0..(slots - 1), do: held[slot]

    participants =
      for {node, participant} <- participants, do: Participant.to_native(node, participant)

    {name, max_per_node, Policy.to_native(policy), holders, participants}
  end

  @doc "Returns each node's attributes, given the members of the managers' group."
  @spec participants([{pid, map}]) :: %{node => Participant.t()}
  def participants(members),
    do:
      for(
        {pid, metadata} <- members,
        into: %{},
        do: {node(pid), Participant.from_metadata(metadata)}
      )
end
