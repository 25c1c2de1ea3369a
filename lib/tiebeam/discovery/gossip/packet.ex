defmodule Tiebeam.Discovery.Gossip.Packet do
  @moduledoc false
  # Codec for the gossip packets of libcluster 3.5. It is pure: the IV is an argument. Names are
  # strings, so that untrusted packets create no atoms.
  #
  #     heartbeat   "heartbeat::" term   %{node: name} in the external term format
  #     encrypted   iv:16 ciphertext     AES-256-CBC of a heartbeat with PKCS #7 padding;
  #                                      the key is SHA-256(secret)
  #
  # Packets are not authenticated, so any sender can announce any node. The distribution handshake
  # decides whether the node can join. The secret only separates clusters.

  alias Tiebeam.Discovery.Name

  @type key :: <<_::256>>

  # Maximum packet size, in bytes. A heartbeat has an 11-byte prefix, 12 bytes of map encoding and
  # a name of up to 255 characters.
  @max_bytes 1024
  @spec max_bytes() :: pos_integer
  def max_bytes, do: @max_bytes

  @prefix "heartbeat::"
  @block_size 16

  @spec key(binary) :: key
  def key(secret), do: :crypto.hash(:sha256, secret)

  @doc """
  Encodes a node's heartbeat, encrypted if a key is given.

      iex> packet = Tiebeam.Discovery.Gossip.Packet.write("a@h")
      iex> Tiebeam.Discovery.Gossip.Packet.read(packet)
      {:ok, "a@h"}

      iex> key = Tiebeam.Discovery.Gossip.Packet.key("somepassword")
      iex> packet = Tiebeam.Discovery.Gossip.Packet.write("a@h", key, <<0::128>>)
      iex> {byte_size(packet), Tiebeam.Discovery.Gossip.Packet.read(packet, key),
      ...>  Tiebeam.Discovery.Gossip.Packet.read(packet)}
      {48, {:ok, "a@h"}, :error}
  """
  @spec write(String.t()) :: binary
  def write(name) do
    # The format of OTP 26 and later. Earlier releases write atoms in Latin-1, and read both.
    @prefix <> <<131, 116, 1::32, 119, 4, "node", 119, byte_size(name), name::binary>>
  end

  @spec write(String.t(), key | nil, binary) :: binary
  def write(name, nil, _iv), do: write(name)

  def write(name, key, iv) when byte_size(iv) == @block_size do
    plain = write(name)
    padding = @block_size - rem(byte_size(plain), @block_size)
    padded = plain <> :binary.copy(<<padding>>, padding)
    iv <> :crypto.crypto_one_time(:aes_256_cbc, key, iv, padded, true)
  end

  @doc "Decodes the node name from a packet."
  @spec read(binary, key | nil) :: {:ok, String.t()} | :error
  def read(packet, key \\ nil)
  def read(packet, _key) when byte_size(packet) > @max_bytes, do: :error
  def read(packet, nil), do: heartbeat(packet)

  def read(<<iv::binary-size(@block_size), encrypted::binary>>, key)
      when encrypted != "" and rem(byte_size(encrypted), @block_size) == 0 do
    padded = :crypto.crypto_one_time(:aes_256_cbc, key, iv, encrypted, false)
    padding = :binary.last(padded)

    with true <- padding in 1..@block_size,
         {plain, rest} = :erlang.split_binary(padded, byte_size(padded) - padding),
         true <- rest == :binary.copy(<<padding>>, padding) do
      heartbeat(plain)
    else
      _other -> :error
    end
  end

  def read(_packet, _key), do: :error

  # Avoids `:erlang.binary_to_term/2`, which either creates or rejects new atoms, and inflates
  # compressed terms.
  defp heartbeat(<<@prefix, 131, 116, 1::32, rest::binary>>) do
    with {"node", rest} <- atom(rest),
         {name, ""} <- atom(rest),
         do: Name.parse(name),
         else: (_other -> :error)
  end

  defp heartbeat(_plain), do: :error

  # ATOM_EXT, ATOM_UTF8_EXT, SMALL_ATOM_EXT, SMALL_ATOM_UTF8_EXT. Latin-1 and UTF-8 are the same
  # for the characters of a node's name.
  defp atom(<<tag, size::16, text::binary-size(size), rest::binary>>) when tag in [100, 118],
    do: {text, rest}

  defp atom(<<tag, size, text::binary-size(size), rest::binary>>) when tag in [115, 119],
    do: {text, rest}

  defp atom(_other), do: :error
end
