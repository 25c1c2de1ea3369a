defmodule Tiebeam.Placement.Participant do
  @moduledoc false
  # The description that a node in a ring or a pool gives of itself: a map, which is its manager's metadata in the group of the managers.
  # It is the same in both languages. A release ignores keys that it does not know, and uses the default for a value of the wrong form.
  #
  # | key | value | default |
  # |---|---|---|
  # | `:draining` | `true` for a node that takes no more slots and is about to release those that it has | |
  # | `:cordoned` | `true` for a node that takes no new slots | |
  # | `:weight` | 1 to 1,000 | 100 |
  # | `:labels` | a map of binaries, at most 16, each key and value of at most 64 bytes | `%{}` |
  # | `:pinned` | the slots that were moved here by hand, at most 256 | `[]` |
  # | `:partitions`, `:followers` | only for a ring: the number of partitions, and of followers for each | |

  @default_weight 100
  @max_weight 1000
  @max_labels 16
  @max_label_bytes 64
  @max_pins 256

  defstruct weight: @default_weight, labels: %{}, draining: false, cordoned: false, pinned: []

  @type t :: %__MODULE__{
          weight: pos_integer,
          labels: %{binary => binary},
          draining: boolean,
          cordoned: boolean,
          pinned: [non_neg_integer]
        }

  def max_pins, do: @max_pins

  @doc "Returns the description in a manager's metadata."
  @spec of(term) :: t
  def of(metadata) when is_map(metadata) and not is_struct(metadata) do
    weight = metadata[:weight]
    labels = metadata[:labels]
    pinned = metadata[:pinned]

    %__MODULE__{
      weight: if(weight?(weight), do: weight, else: @default_weight),
      labels: if(labels?(labels), do: labels, else: %{}),
      draining: metadata[:draining] == true,
      cordoned: metadata[:cordoned] == true,
      pinned: if(pinned?(pinned), do: Enum.sort(Enum.uniq(pinned)), else: [])
    }
  end

  def of(_metadata), do: %__MODULE__{}

  @doc "Returns the metadata for a description, without values that are the default."
  @spec metadata(t) :: map
  def metadata(%__MODULE__{} = participant) do
    for {key, value} <- Map.from_struct(participant),
        value != Map.get(%__MODULE__{}, key),
        into: %{},
        do: {key, value}
  end

  @doc "Returns the description in the form of the core."
  @spec native(node, t) :: Tiebeam.Native.participant()
  def native(node, %__MODULE__{} = participant) do
    %{weight: weight, labels: labels, draining: draining, cordoned: cordoned, pinned: pinned} =
      participant

    {node, weight, Map.to_list(labels), draining, cordoned, pinned}
  end

  @doc "Returns the description that the core wants this node to publish."
  @spec of_native(Tiebeam.Native.description()) :: t
  def of_native({weight, labels, draining, cordoned, pinned}) do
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

  # A list with too many pins is ignored as a whole, so that the result does not depend on its order.
  defp pinned?(pinned) do
    is_list(pinned) and List.improper?(pinned) == false and length(pinned) <= @max_pins and
      Enum.all?(pinned, &(is_integer(&1) and &1 in 0..0xFFFFFFFF))
  end

  @doc "Checks labels as a user writes them: a map or a keyword list, of strings or atoms. Raises if they are invalid."
  @spec labels!(term, what :: String.t()) :: %{binary => binary}
  def labels!(labels, what) do
    made = Map.new(pairs!(labels, what))

    if labels?(made),
      do: made,
      else:
        raise(
          ArgumentError,
          "#{what} must be at most #{@max_labels}, of at most #{@max_label_bytes} bytes each, got: #{inspect(labels)}"
        )
  end

  @doc "Checks pairs of a label's key and value, as a user writes them. Raises if they are invalid."
  @spec pairs!(term, what :: String.t()) :: [{binary, binary}]
  def pairs!(pairs, what) do
    if (is_list(pairs) or is_map(pairs)) and Enum.all?(pairs, &match?({_key, _value}, &1)) do
      for {key, value} <- pairs, do: {text!(key, what), text!(value, what)}
    else
      raise ArgumentError, "#{what} must be labels such as [zone: \"a\"], got: #{inspect(pairs)}"
    end
  end

  defp text!(text, what) do
    text =
      if is_atom(text) and text not in [nil, true, false], do: Atom.to_string(text), else: text

    if label_text?(text),
      do: text,
      else:
        raise(
          ArgumentError,
          "#{what}: the keys and values of labels are texts of at most #{@max_label_bytes} bytes, got: #{inspect(text)}"
        )
  end
end
