defmodule Tiebeam.RustService.Rows do
  @moduledoc false
  # Converts structs to rows, which are tuples of their values, and back. The VM would otherwise
  # encode and look up each key of each struct. `Compiler` generates the code for a service's
  # types, and `tiebeam_wire/src/value/row_{reader,writer}.rs` are the other side.
  #
  # Local calls have rows. Streams, calls between nodes and structs inside maps have none.
  #
  # - An argument has a row for each map with exactly the fields of its Rust struct, if only lists
  #   and other rows enclose it. The caller sends maps instead if its contract differs from the
  #   executable's, or if a tuple of its own could be read as a row. In a type with hundreds of
  #   nested fields, the deepest structs stay maps.
  # - If the service refuses an argument with rows, the caller repeats the request with maps, so
  #   that the error describes the caller's terms. The method runs at most once.
  # - A reply ends with the keys of its rows, so it does not depend on the contract.

  alias Tiebeam.RustService.Router.Route

  @typedoc "The module of a struct if it has one, its keys, and the indexes of fields with rows."
  @type shape :: {[module], [atom], [non_neg_integer]}

  @doc "Identifies the plans of a service's arguments. Rows need the same plans on both sides."
  @spec digest([{atom, list}]) :: non_neg_integer
  def digest(plans), do: :erlang.phash2(Enum.sort(plans), 0x100000000)

  @doc "Returns the arguments with rows, or `nil` if they must travel as they are."
  @spec pack(Route.t(), atom, [term]) :: [term] | nil
  def pack(%Route{plans: nil}, _function, _arguments), do: nil

  def pack(%Route{service: service, plans: plans}, function, arguments) do
    # A module is missing while it is recompiled.
    if function_exported?(service, :__pack__, 3), do: service.__pack__(function, plans, arguments)
  catch
    :ambiguous -> nil
  end

  @doc "Returns the structs of these shapes, for `Structs.complete?/1`."
  @spec layouts([shape]) :: [{module, [atom]}]
  def layouts(shapes), do: for({[module], keys, _nested} <- shapes, do: {module, keys})

  @doc "Replaces the rows in a reply. Raises `ArgumentError` for duplicate keys, as the VM does."
  @spec unpack(term, [shape], module) :: term
  def unpack(value, shapes, service) do
    compiled? = function_exported?(service, :__builder__, 2)

    table =
      for {module, keys, nested} <- shapes,
          do: {(compiled? && service.__builder__(module, keys)) || builder(module, keys), nested}

    expand(value, List.to_tuple(table))
  end

  defp builder(module, keys) do
    tag = for name <- module, do: {:__struct__, name}
    size = length(tag) + length(keys)

    fn row ->
      map = :maps.from_list(tag ++ pairs(keys, row, 0))
      if map_size(map) == size, do: map, else: raise(ArgumentError, "duplicate keys")
    end
  end

  defp pairs([key | keys], row, index),
    do: [{key, elem(row, index)} | pairs(keys, row, index + 1)]

  defp pairs([], _row, _index), do: []

  defp expand([escaped | 0], _table), do: escaped

  defp expand([row | shape], table) when is_integer(shape) do
    {build, nested} = :erlang.element(shape, table)
    build.(expand_fields(nested, row, table))
  end

  # A search allocates nothing, so it is much cheaper than a copy.
  defp expand(list, table) when is_list(list),
    do: if(rows?(list), do: expand_each(list, table), else: list)

  defp expand(tuple, table) when is_tuple(tuple),
    do: tuple |> Tuple.to_list() |> expand_each(table) |> List.to_tuple()

  defp expand(other, _table), do: other

  defp expand_each([head | tail], table), do: [expand(head, table) | expand_each(tail, table)]
  defp expand_each([], _table), do: []

  defp expand_fields([index | rest], row, table),
    do: expand_fields(rest, put_elem(row, index, expand(elem(row, index), table)), table)

  defp expand_fields([], row, _table), do: row

  defp rows?([_row | shape]) when is_integer(shape), do: true
  # The service writes no rows in such a list.
  defp rows?([first | _rest]) when is_number(first) or is_binary(first), do: false
  defp rows?(list) when is_list(list), do: any_rows?(list)
  defp rows?(tuple) when is_tuple(tuple), do: rows?(tuple, tuple_size(tuple))
  defp rows?(_other), do: false

  defp rows?(_tuple, 0), do: false
  defp rows?(tuple, size), do: rows?(:erlang.element(size, tuple)) or rows?(tuple, size - 1)

  defp any_rows?([head | tail]), do: rows?(head) or any_rows?(tail)
  defp any_rows?([]), do: false
end
