defmodule Tiebeam.RustService.Rows.Structs do
  @moduledoc false
  # Rust cannot see a `defstruct`, so a struct that it builds may lack fields. Such a struct fails
  # later and far from its cause, unless it is checked on arrival.

  @doc """
  Checks that every struct in `term` has all the fields of its definition.

  Extra fields and unknown modules pass, because the sender may run a newer release. To save
  another traversal, the result is `:unguarded` if a handle still needs `Collector.adopt/3`.
  """
  @spec check(term()) :: :ok | :unguarded | {:error, String.t()}
  def check(term), do: check(term, :ok)

  @doc """
  Returns whether a reply needs no `check/1`, given the modules and fields of all its structs.
  """
  @spec complete?([{module, [atom]}] | nil) :: boolean
  def complete?(nil), do: false
  def complete?([]), do: true
  def complete?([{Tiebeam.RustService.Handle, _fields} | _layouts]), do: false

  def complete?([{module, fields} | layouts]),
    do: fields(module) -- [:__struct__ | fields] == [] and complete?(layouts)

  defp check(_term, {:error, _message} = error), do: error

  defp check(%{__struct__: Tiebeam.RustService.Handle, id: _, instance: _} = handle, result),
    do: if(Map.get(handle, :guard, true) == true, do: :unguarded, else: result)

  defp check(%module{} = struct, result) do
    case Enum.reject(fields(module), &is_map_key(struct, &1)) do
      [] ->
        check(Map.values(struct), result)

      missing ->
        {:error,
         "%#{inspect(module)}{} lacks the fields #{inspect(Enum.sort(missing))}; " <>
           "add them to the Rust struct"}
    end
  end

  defp check([head | tail], result), do: check(tail, check(head, result))
  defp check(map, result) when is_map(map), do: check([Map.keys(map) | Map.values(map)], result)
  defp check(tuple, result) when is_tuple(tuple), do: check(Tuple.to_list(tuple), result)
  defp check(_other, result), do: result

  defp fields(module) do
    if Code.ensure_loaded?(module) and function_exported?(module, :__struct__, 0),
      do: Map.keys(module.__struct__()),
      else: []
  end
end
