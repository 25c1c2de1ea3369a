defmodule Tiebeam.Codec do
  @moduledoc false
  # Converts between terms and the external term format, in which the core holds pids, metadata
  # and values. Names need a canonical encoding: see `Tiebeam.Registry.Name`.

  # Terms from other nodes may contain new atoms. They are created only while the atom table is
  # filled to less than this percentage: atoms are never freed, and a full table crashes the VM.
  @max_atom_table_usage 75

  @encoded_nil :erlang.term_to_binary(nil, minor_version: 2)

  @spec encode(term) :: binary
  def encode(nil), do: @encoded_nil
  def encode(term), do: :erlang.term_to_binary(term, minor_version: 2)

  @doc """
  Decodes a term from another node. Returns `:error` if it is invalid or compressed, or if the
  atom table has no room for its atoms.
  """
  @spec decode(binary) :: {:ok, term} | :error
  def decode(@encoded_nil), do: {:ok, nil}
  # A compressed term could expand to a thousand times its size.
  def decode(<<131, 80, _::binary>>), do: :error

  def decode(bytes) do
    {:ok, :erlang.binary_to_term(bytes, [:safe])}
  rescue
    ArgumentError -> if atoms_available?(), do: decode_with_new_atoms(bytes), else: :error
  end

  defp decode_with_new_atoms(bytes) do
    {:ok, :erlang.binary_to_term(bytes)}
  rescue
    ArgumentError -> :error
  end

  defp atoms_available? do
    100 * :erlang.system_info(:atom_count) <
      @max_atom_table_usage * :erlang.system_info(:atom_limit)
  end
end
