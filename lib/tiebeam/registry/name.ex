defmodule Tiebeam.Registry.Name do
  @moduledoc false
  # Validates and encodes the parts of a registry entry: name, scope and metadata. The core
  # compares names byte by byte, so a valid name has exactly one encoding, which
  # `native/tiebeam_core/src/registry/name.rs` defines.

  alias Tiebeam.Codec

  # The limits of the core, which has the reasons for them.
  @max_name_bytes 1024
  @max_name_depth 16
  @max_meta_bytes 4096
  @max_scope_bytes 255
  # Integers with more bytes have another encoding.
  @max_integer Bitwise.bsl(1, 8 * 255) - 1

  @type invalid :: Tiebeam.Registry.invalid()

  @spec encode(term) :: {:ok, binary} | {:error, invalid}
  def encode(name) do
    case problem(name, 0) do
      nil -> name |> Codec.encode() |> within(:name, @max_name_bytes)
      why -> {:error, {:invalid_name, why}}
    end
  end

  @spec encode_meta(term) :: {:ok, binary} | {:error, invalid}
  def encode_meta(meta), do: meta |> Codec.encode() |> within(:metadata, @max_meta_bytes)

  @spec check_scope(term) :: :ok | {:error, invalid}
  def check_scope(:default), do: :ok

  def check_scope(:global),
    do: {:error, {:invalid_scope, "the names of :global are registered with OTP's :global"}}

  def check_scope(:strong),
    do: {:error, {:invalid_scope, "names of :strong are registered on their node alone, and have no groups"}}

  def check_scope(scope) when is_atom(scope) and scope not in [nil, true, false, :""] do
    case byte_size(Atom.to_string(scope)) do
      bytes when bytes > @max_scope_bytes -> {:error, {:too_long, :scope, bytes, @max_scope_bytes}}
      _ -> :ok
    end
  end

  def check_scope(scope), do: {:error, {:invalid_scope, "a scope is an atom, got: #{inspect(scope)}"}}

  defp within(bytes, _part, limit) when byte_size(bytes) <= limit, do: {:ok, bytes}
  defp within(bytes, part, limit), do: {:error, {:too_long, part, byte_size(bytes), limit}}

  defp problem(name, _depth) when is_atom(name), do: nil

  defp problem(name, _depth) when is_binary(name) do
    # The limit is checked later, so a far longer binary need not be validated.
    if byte_size(name) > @max_name_bytes or String.valid?(name),
      do: nil,
      else: "a binary in a name must be UTF-8"
  end

  defp problem(name, _depth) when is_integer(name) and name in -@max_integer..@max_integer, do: nil
  defp problem(name, _depth) when is_integer(name), do: "an integer in a name has at most 255 bytes"

  defp problem(name, depth)
       when (is_tuple(name) or is_list(name)) and depth == @max_name_depth and name != [],
       do: "a name is nested deeper than #{@max_name_depth}"

  defp problem(name, depth) when is_tuple(name), do: problem_in(Tuple.to_list(name), depth + 1)
  defp problem(name, depth) when is_list(name), do: problem_in(name, depth + 1)

  defp problem(name, _depth) do
    "a name is made of atoms, UTF-8 binaries, integers, and tuples and lists of these, got: " <>
      inspect(name, limit: 5, printable_limit: 100)
  end

  defp problem_in([first | rest], depth), do: problem(first, depth) || problem_in(rest, depth)
  defp problem_in([], _depth), do: nil
  defp problem_in(_tail, _depth), do: "a list in a name must be a proper one"
end
