defmodule Tiebeam.Registry.Key do
  @moduledoc false
  # Escapes names for use as ordered ETS keys and in match patterns.
  #
  # An `ordered_set` treats `1` and `1.0` as the same key. A pattern treats `:_` and `:"$1"` as
  # variables and matches maps partially, and then scans the table. Floats, maps and such atoms
  # are therefore escaped. Most names contain none of them, and are their own key.

  alias Tiebeam.Registry.Name

  @escape :"$tiebeam"

  @spec from_name(term) :: term
  def from_name(name), do: if(literal?(name), do: name, else: escape(name))

  @spec to_name(term) :: term
  def to_name({@escape, :atom, text}), do: String.to_existing_atom(text)
  def to_name({@escape, :float, float}), do: float
  def to_name({@escape, :map, pairs}), do: pairs |> to_name() |> Map.new()
  def to_name(key) when is_tuple(key), do: key |> Tuple.to_list() |> to_name() |> List.to_tuple()
  def to_name([first | rest]), do: [to_name(first) | to_name(rest)]
  def to_name(key), do: key

  @doc "Returns whether a name is its own key."
  @spec literal?(term) :: boolean
  def literal?(name) when is_atom(name),
    do: name != :_ and not match?("$" <> _, Atom.to_string(name))

  def literal?({first, second}), do: literal?(first) and literal?(second)
  def literal?(name) when is_tuple(name), do: name |> Tuple.to_list() |> literal?()
  def literal?([first | rest]), do: literal?(first) and literal?(rest)
  def literal?(name), do: not is_float(name) and not is_map(name)

  defp escape(atom) when is_atom(atom), do: {@escape, :atom, Atom.to_string(atom)}
  defp escape(float) when is_float(float), do: {@escape, :float, Name.normalize(float)}

  defp escape(map) when is_map(map),
    do: {@escape, :map, map |> Map.to_list() |> from_name() |> Enum.sort()}

  defp escape(tuple) when is_tuple(tuple),
    do: tuple |> Tuple.to_list() |> escape() |> List.to_tuple()

  defp escape([first | rest]), do: [from_name(first) | from_name(rest)]
end
