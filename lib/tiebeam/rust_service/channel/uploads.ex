defmodule Tiebeam.RustService.Channel.Uploads do
  @moduledoc false
  # The large requests of a channel. They cross it one after another, in parts, so that other
  # frames can pass between them. `tiebeam_node/src/service/channel/parts.rs` is the other side.

  alias Tiebeam.RustService.Channel.Frame

  # Until its last part is written, a request is in `unsent`, as `%{size, binaries, signals}`, and
  # counts towards `bytes`. `partial` is the one whose first part is written, and `ready` queues
  # the others.
  defstruct ready: :queue.new(), unsent: %{}, bytes: 0, partial: nil, unacknowledged: 0

  @type t :: %__MODULE__{}
  @type id :: pos_integer

  # Maximum size of a part in bytes, and of a frame that is sent whole.
  @max_part 262_144

  # Maximum number of parts that the service has not read, which a small call has to follow.
  @window 8

  @doc "Whether a term of this size is sent in parts."
  defguard is_large(size) when size > @max_part

  @spec put(t, id, Frame.encoded()) :: t
  def put(uploads, id, {binaries, size}) do
    %{
      uploads
      | ready: :queue.in(id, uploads.ready),
        unsent: Map.put(uploads.unsent, id, %{size: size, binaries: binaries, signals: []}),
        bytes: uploads.bytes + size
    }
  end

  @doc "Queues a signal behind the last part of its request."
  @spec put_signal(t, id, Frame.encoded()) :: t
  def put_signal(uploads, id, {signal, _size}),
    do: update_in(uploads.unsent[id].signals, &[&1, signal])

  @doc """
  Returns the next packet, and its request if that is now complete. The packet has a ping, whose
  answer must be passed to `acknowledge/1`.
  """
  @spec take(t) :: {iodata, id | nil, t} | nil
  def take(%{unacknowledged: @window}), do: nil

  def take(%{partial: nil} = uploads) do
    case :queue.out(uploads.ready) do
      {{:value, id}, ready} -> take(%{uploads | ready: ready, partial: id})
      {:empty, _ready} -> nil
    end
  end

  def take(%{partial: id} = uploads) do
    %{binaries: binaries, signals: signals} = uploads.unsent[id]
    {part, rest} = split(binaries, @max_part, [])
    {ping, _size} = Frame.encode(:control, 0, :ping)
    packet = [Frame.part(id, part), ping]
    uploads = %{uploads | unacknowledged: uploads.unacknowledged + 1}

    if rest == [],
      do: {[packet, signals], id, drop(uploads, id)},
      else: {packet, nil, put_in(uploads.unsent[id].binaries, rest)}
  end

  @doc "Records that the service has answered a ping."
  @spec acknowledge(t) :: t
  def acknowledge(uploads), do: %{uploads | unacknowledged: max(uploads.unacknowledged - 1, 0)}

  @doc "Forgets a request."
  @spec drop(t, id | nil) :: t
  def drop(uploads, id) when is_map_key(uploads.unsent, id) do
    {%{size: size}, unsent} = Map.pop!(uploads.unsent, id)
    partial = if uploads.partial != id, do: uploads.partial
    ready = :queue.delete(id, uploads.ready)
    %{uploads | ready: ready, unsent: unsent, bytes: uploads.bytes - size, partial: partial}
  end

  def drop(uploads, _id), do: uploads

  defp split([binary | rest], room, part) when byte_size(binary) <= room,
    do: split(rest, room - byte_size(binary), [part, binary])

  defp split([binary | rest], room, part) do
    {head, tail} = :erlang.split_binary(binary, room)
    {[part, head], [tail | rest]}
  end

  defp split([], _room, part), do: {part, []}
end
