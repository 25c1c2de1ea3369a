defmodule Tiebeam.Placement.Policy do
  @moduledoc false
  # The placement constraints and rebalancing limits of a ring or pool: the `:placement` and
  # `:rebalance` options, which are the same on all nodes.

  alias Tiebeam.Arguments
  alias Tiebeam.Placement.Participant

  defstruct on: nil,
            label: [],
            avoid: [],
            prefer: [],
            away_from: nil,
            threshold: 1,
            max_concurrent: 4096,
            cooldown: 0

  @type t :: %__MODULE__{
          on: [node, ...] | nil,
          label: [{binary, binary}],
          avoid: [{binary, binary}],
          prefer: [{binary, binary}],
          away_from: Tiebeam.Registry.name() | nil,
          threshold: non_neg_integer,
          max_concurrent: pos_integer,
          cooldown: non_neg_integer
        }

  # Maximum number of slots in a ring or pool.
  @max_slots 4096

  # A day.
  @max_cooldown 86_400_000

  @doc """
  Builds a policy from the `:placement` and `:rebalance` options. Raises if they are invalid.
  """
  @spec new!(placement :: term, rebalance :: term) :: t
  def new!(placement, true), do: new!(placement, [])

  # One node's surplus and another's deficit can each approach the number of slots.
  def new!(placement, false), do: %{new!(placement, []) | threshold: 2 * @max_slots}

  def new!(placement, rebalance) do
    policy = Enum.reduce(keyword!(placement, :placement), %__MODULE__{}, &placement!/2)
    Enum.reduce(keyword!(rebalance, :rebalance), policy, &rebalance!/2)
  end

  defp keyword!(options, name) do
    if Keyword.keyword?(options),
      do: Enum.reject(options, &match?({_key, nil}, &1)),
      else:
        raise(
          ArgumentError,
          "the option #{inspect(name)} must be a keyword list, got: #{inspect(options)}"
        )
  end

  defp placement!({:on, value}, policy) do
    case Arguments.nodes(value) do
      {:ok, [_ | _] = nodes} -> %{policy | on: nodes}
      _none -> invalid!(:placement, :on, value)
    end
  end

  defp placement!({key, labels}, policy) when key in [:label, :avoid, :prefer] do
    Map.put(policy, key, Participant.pairs!(labels, "#{inspect(key)} of the option :placement"))
  end

  defp placement!({:away_from, pool}, policy), do: %{policy | away_from: pool}
  defp placement!({key, value}, _policy), do: invalid!(:placement, key, value)

  defp rebalance!({:threshold, slots}, policy) when is_integer(slots) and slots in 0..@max_slots,
    do: %{policy | threshold: slots}

  defp rebalance!({:max_concurrent, slots}, policy)
       when is_integer(slots) and slots in 1..@max_slots,
       do: %{policy | max_concurrent: slots}

  defp rebalance!({:cooldown, time}, policy) when is_integer(time) and time in 0..@max_cooldown,
    do: %{policy | cooldown: time}

  defp rebalance!({key, value}, _policy), do: invalid!(:rebalance, key, value)

  defp invalid!(option, key, value) do
    known = %{
      placement:
        "on: [node], label:, avoid: and prefer: labels, " <>
          "and away_from: the name of a pool or singleton",
      rebalance: "threshold: slots, max_concurrent: slots from 1, and cooldown: milliseconds"
    }

    raise ArgumentError,
          "invalid entry #{key}: #{inspect(value)} in the option #{inspect(option)}; " <>
            "it accepts #{known[option]}"
  end

  @doc "Converts the policy to the core's representation."
  @spec to_native(t) :: Tiebeam.Native.policy()
  def to_native(%__MODULE__{} = policy) do
    %{threshold: threshold, max_concurrent: max_concurrent, cooldown: cooldown} = policy
    {policy.on, policy.label, policy.avoid, policy.prefer, {threshold, max_concurrent, cooldown}}
  end
end
