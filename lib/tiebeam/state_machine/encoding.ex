defmodule Tiebeam.StateMachine.Encoding do
  @moduledoc false
  # A canonical form of the external term format: equal terms have equal bytes on every node,
  # release and language. `term_to_binary/2` does not guarantee that across releases. The Rust
  # counterpart is `native/tiebeam_node/src/state_machine/encoding.rs`, and the shared test
  # vectors are in `native/tiebeam_node/tests/vectors/states.txt`.
  #
  # The rules: use the smallest tag that fits, as OTP does since 26; encode atoms as UTF-8; never
  # encode a list as a string; sort map entries by their encoded keys. Functions and ports are
  # unsupported. The VM applies the first two rules, and the NIF the others.

  alias Tiebeam.{Native, Portable}

  # Maximum size for a normal scheduler, in bytes.
  @max_short 16 * 1024

  @doc "Encodes a term. Raises `ArgumentError` if it is not plain data."
  @spec encode(term) :: binary
  def encode(term) do
    Portable.check!(term, "the state machine's state")
    bytes = :erlang.term_to_binary(term, minor_version: 2)

    result =
      if byte_size(bytes) > @max_short,
        do: Native.machine_encode_long(bytes),
        else: Native.machine_encode(bytes)

    case result do
      {:ok, canonical} -> canonical
      {:error, at} -> refuse!(binary_part(bytes, at, byte_size(bytes) - at))
    end
  end

  @spec refuse!(binary) :: no_return
  defp refuse!(rest) do
    {term, _used} = :erlang.binary_to_term(<<131, rest::binary>>, [:used])

    raise ArgumentError,
          "failed to encode the state machine's state: #{inspect(term)} is not plain data " <>
            "and cannot be replicated; keep it outside the state"
  end
end
