defmodule Tiebeam.RustService.Structs do
  @moduledoc false
  # Rust cannot see a `defstruct`, so a struct that it builds may lack fields. Such a struct fails
  # later and far from its cause, unless it is checked on arrival.

  @doc """
  Checks that every struct in `term` has all the fields of its definition.

  Extra fields and unknown modules pass, because the sender may run a newer release.
  """
  @spec check(term()) :: :ok | {:error, String.t()}
  def check(%module{} = struct) do
    case Enum.reject(fields(module), &is_map_key(struct, &1)) do
      [] ->
        check(Map.values(struct))

      missing ->
        {:error,
         "%#{inspect(module)}{} lacks the fields #{inspect(Enum.sort(missing))}; " <>
           "add them to the Rust struct"}
    end
  end

  def check([head | tail]), do: with(:ok <- check(head), do: check(tail))
  def check(map) when is_map(map), do: check([Map.keys(map) | Map.values(map)])
  def check(tuple) when is_tuple(tuple), do: check(Tuple.to_list(tuple))
  def check(_other), do: :ok

  defp fields(module) do
    if Code.ensure_loaded?(module) and function_exported?(module, :__struct__, 0),
      do: Map.keys(module.__struct__()),
      else: []
  end
end
