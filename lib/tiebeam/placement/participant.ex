defmodule Tiebeam.Placement.Participant do
  @moduledoc false
  # The attributes that a node advertises in a ring or pool: a map, stored as its manager's
  # metadata in the managers' group. The format is the same in both languages. Unknown keys are
  # ignored, and malformed values are replaced by the default.
  #
  # | key | value | default |
  # |---|---|---|
  # | `:draining` | `true` if the node accepts no new slots and is releasing its own | |
  # | `:cordoned` | `true` if the node accepts no new slots | |
  # | `:weight` | 1 to 1,000 | 100 |
  # | `:labels` | a map of up to 16 binary pairs, each key and value of at most 64 bytes | `%{}` |
  # | `:pinned` | up to 256 slots that an operator moved here, or that declined to move | `[]` |
  # | `:partitions`, `:followers` | rings only: the number of partitions, and of followers per partition | |
  # | `:settings` | rings and pools: see `Tiebeam.Placement.Manager.Settings` | |
  # | `:handoff` | rings only: `true` if the node keeps the states of its partitions | |

  @default_weight 100
  @max_weight 1000
  @max_labels 16
  @max_label_bytes 64
  @max_pins 256

  defstruct [weight: @default_weight, labels: %{}, draining: false, cordoned: false, pinned: []] ++
              [keeps_states: false]

  @type t :: %__MODULE__{
          weight: pos_integer,
          labels: %{binary => binary},
          draining: boolean,
          cordoned: boolean,
          pinned: [non_neg_integer],
          keeps_states: boolean
        }

  def max_pins, do: @max_pins

  @doc "Parses the attributes in a manager's metadata."
  @spec from_metadata(term) :: t
  def from_metadata(metadata) when is_map(metadata) and not is_struct(metadata) do
    labels = metadata[:labels]
    pinned = metadata[:pinned]

    %__MODULE__{
      weight: weight(metadata),
      labels: if(labels?(labels), do: labels, else: %{}),
      draining: metadata[:draining] == true,
      cordoned: metadata[:cordoned] == true,
      pinned: if(pinned?(pinned), do: Enum.sort(Enum.uniq(pinned)), else: []),
      keeps_states: metadata[:handoff] == true
    }
  end

  def from_metadata(_metadata), do: %__MODULE__{}

  @doc "Parses only the weight."
  @spec weight(metadata :: term) :: pos_integer
  def weight(%{weight: weight}) when weight in 1..@max_weight, do: weight
  def weight(_metadata), do: @default_weight

  @doc "Returns the attributes that can change, as a map."
  @spec to_map(t) :: map
  def to_map(participant), do: participant |> Map.from_struct() |> Map.delete(:keeps_states)

  @doc "Converts those attributes to metadata, omitting default values."
  @spec metadata(t) :: map
  def metadata(%__MODULE__{} = participant) do
    for {key, value} <- to_map(participant),
        value != Map.get(%__MODULE__{}, key),
        into: %{},
        do: {key, value}
  end

  @doc "Converts attributes to the core's representation."
  @spec to_native(node, t) :: Tiebeam.Native.participant()
  def to_native(node, %__MODULE__{} = participant) do
    %{weight: weight, labels: labels, draining: draining, cordoned: cordoned, pinned: pinned} =
      participant

    {node, weight, Map.to_list(labels), draining, cordoned, pinned, participant.keeps_states}
  end

  @doc "Converts the attributes that the core asks this node to publish."
  @spec from_native(Tiebeam.Native.description()) :: t
  def from_native({weight, labels, draining, cordoned, pinned}) do
    labels = Map.new(labels)

    %__MODULE__{
      weight: weight,
      labels: labels,
      draining: draining,
      cordoned: cordoned,
      pinned: pinned
    }
  end

  @spec weight?(term) :: boolean
  def weight?(weight), do: is_integer(weight) and weight in 1..@max_weight

  @spec labels?(term) :: boolean
  def labels?(labels),
    do: is_map(labels) and map_size(labels) <= @max_labels and Enum.all?(labels, &label?/1)

  defp label?({key, value}), do: label_text?(key) and label_text?(value)
  defp label_text?(text), do: is_binary(text) and byte_size(text) <= @max_label_bytes

  # A list with too many pins is ignored as a whole, so that the result does not depend on its
  # order.
  defp pinned?(pinned) do
    is_list(pinned) and List.improper?(pinned) == false and length(pinned) <= @max_pins and
      Enum.all?(pinned, &(is_integer(&1) and &1 in 0..0xFFFFFFFF))
  end

  @doc """
  Validates user-supplied labels: a map or keyword list of strings or atoms. Raises if they are
  invalid.
  """
  @spec labels!(term, subject :: String.t()) :: %{binary => binary}
  def labels!(labels, subject) do
    map = Map.new(pairs!(labels, subject))

    if labels?(map),
      do: map,
      else:
        raise(
          ArgumentError,
          "#{subject} must have at most #{@max_labels} entries, " <>
            "with keys and values of at most #{@max_label_bytes} bytes, got: #{inspect(labels)}"
        )
  end

  @doc "Validates user-supplied label pairs. Raises if they are invalid."
  @spec pairs!(term, subject :: String.t()) :: [{binary, binary}]
  def pairs!(pairs, subject) do
    if (is_list(pairs) or is_map(pairs)) and Enum.all?(pairs, &match?({_key, _value}, &1)) do
      for {key, value} <- pairs, do: {text!(key, subject), text!(value, subject)}
    else
      raise ArgumentError,
            "#{subject} must be labels such as [zone: \"a\"], got: #{inspect(pairs)}"
    end
  end

  defp text!(text, subject) do
    text =
      if is_atom(text) and text not in [nil, true, false], do: Atom.to_string(text), else: text

    if label_text?(text),
      do: text,
      else:
        raise(
          ArgumentError,
          "#{subject}: label keys and values must be strings or atoms " <>
            "of at most #{@max_label_bytes} bytes, got: #{inspect(text)}"
        )
  end
end
