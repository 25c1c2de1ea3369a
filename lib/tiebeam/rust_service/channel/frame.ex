defmodule Tiebeam.RustService.Channel.Frame do
  @moduledoc false
  # The frames in a packet of the channel. See `tiebeam_node/src/service/channel/frame.rs`.

  @type kind :: :call | :items | :control | :log | :error_log | :request | :part

  @type t :: {kind, non_neg_integer, binary} | :invalid

  @typedoc "A frame, and the size of its term."
  @type encoded :: {[binary], non_neg_integer}

  @kinds {:call, :items, :control, :log, :error_log, :request, :part}

  @doc "Encodes a frame. Large binaries are not copied."
  @spec encode(
          :call | :control | :request | :stream | {:rows, :reply | :both},
          non_neg_integer,
          term
        ) :: encoded
  def encode(kind, id, term) do
    bytes = :erlang.term_to_iovec(term)
    size = :erlang.iolist_size(bytes)
    {[<<code(kind), id::64, size::32>> | bytes], size}
  end

  defp code(:call), do: 0
  defp code(:control), do: 2
  defp code(:request), do: 5
  defp code(:part), do: 6
  defp code(:stream), do: 7
  defp code({:rows, :reply}), do: 0x40 + code(:request)
  defp code({:rows, :both}), do: 0x60 + code(:request)

  @doc "Marks a request, so that the service reports its start."
  @spec report_start(encoded) :: encoded
  def report_start({[<<0::1, header::bits>> | term], size}),
    do: {[<<1::1, header::bits>> | term], size}

  @doc "Returns the frame that carries a part of another."
  @spec part(pos_integer, iodata) :: iodata
  def part(id, bytes), do: [<<code(:part), id::64, :erlang.iolist_size(bytes)::32>> | bytes]

  @doc "Returns a frame's kind, the start of its term, and the size of the rest."
  @spec first_part(binary) :: {kind, binary, integer}
  def first_part(<<kind, _id::64, size::32, start::binary>>),
    do: {elem(@kinds, kind), start, size - byte_size(start)}

  @doc "Splits a packet, and leaves the terms encoded. A malformed rest becomes `:invalid`."
  @spec split(binary) :: [t]
  def split(<<kind, id::64, size::32, term::binary-size(size), rest::binary>>)
      when kind < tuple_size(@kinds),
      do: [{elem(@kinds, kind), id, term} | split(rest)]

  def split(<<>>), do: []
  def split(_malformed), do: [:invalid]
end
