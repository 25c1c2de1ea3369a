defmodule Tiebeam.RustService.Frame do
  @moduledoc false
  # The frames in a packet of the channel. See `tiebeam_node/src/service/frame.rs`.

  @type kind :: :call | :items | :control | :log | :error_log

  @kinds {:call, :items, :control, :log, :error_log}

  @doc "Returns a frame and the size of its term. Large binaries are not copied."
  @spec encode(:call | :control, non_neg_integer, term) :: {iodata, non_neg_integer}
  def encode(kind, id, term) do
    bytes = :erlang.term_to_iovec(term)
    size = :erlang.iolist_size(bytes)
    {[<<if(kind == :call, do: 0, else: 2), id::64, size::32>> | bytes], size}
  end

  @doc "Splits a packet, and leaves the terms encoded. A malformed rest becomes `:invalid`."
  @spec split(binary) :: [{kind, non_neg_integer, binary} | :invalid]
  def split(<<kind, id::64, size::32, term::binary-size(size), rest::binary>>)
      when kind < tuple_size(@kinds),
      do: [{elem(@kinds, kind), id, term} | split(rest)]

  def split(<<>>), do: []
  def split(_malformed), do: [:invalid]
end
