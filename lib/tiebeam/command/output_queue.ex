defmodule Tiebeam.Command.OutputQueue do
  @moduledoc false
  # A bounded queue of a program's output, which drops its oldest entries, so the newest survive.
  #
  # An entry that is due to be dropped moves to a second queue if it must be kept. That queue holds
  # only older entries, so it is read first, and the order is preserved.

  @enforce_keys [:max_bytes, :max_count]
  defstruct [
    :max_bytes,
    :max_count,
    entries: :queue.new(),
    count: 0,
    bytes: 0,
    kept: :queue.new(),
    kept_bytes: 0,
    dropped: 0
  ]

  @typedoc "Events are rare, and never dropped. `:dropped` counts bytes of chunks, and lines."
  @type entry :: {:chunk | :eol | :noeol, binary} | {:event, term}
  @type t :: %__MODULE__{}

  # The memory that an entry takes besides its text.
  @overhead 100

  @doc "Appends an entry. Excess entries that `keep?` accepts have a quota of their own."
  @spec push(t, entry, (binary -> boolean) | nil) :: t
  def push(%{entries: entries, count: count, bytes: bytes} = queue, entry, keep? \\ nil) do
    entries = :queue.in(entry, entries)
    trim(%{queue | entries: entries, count: count + 1, bytes: bytes + size(entry)}, keep?)
  end

  @doc "Removes the oldest entry."
  @spec pop(t) :: {entry, t} | :empty
  def pop(queue) do
    case :queue.out(queue.kept) do
      {{:value, entry}, kept} ->
        {entry, %{queue | kept: kept, kept_bytes: queue.kept_bytes - size(entry)}}

      {:empty, _kept} ->
        if queue.count == 0, do: :empty, else: shift(queue)
    end
  end

  defp trim(%{count: count, bytes: bytes} = queue, keep?)
       when count > queue.max_count or bytes > queue.max_bytes do
    {entry, queue} = shift(queue)
    queue |> evict(entry, keep?) |> trim(keep?)
  end

  defp trim(queue, _keep?), do: queue

  defp evict(queue, {:event, _event} = entry, _keep?), do: keep(queue, entry)

  defp evict(queue, {kind, text} = entry, keep?) do
    # A part of a binary would retain all of it.
    if keep? && queue.kept_bytes < queue.max_bytes && keep?.(text),
      do: keep(queue, {kind, :binary.copy(text)}),
      else: %{queue | dropped: queue.dropped + amount(entry)}
  end

  defp amount({:chunk, bytes}), do: byte_size(bytes)
  # An empty line would not have been logged.
  defp amount({:eol, ""}), do: 0
  defp amount(_line), do: 1

  defp shift(%{entries: entries, count: count, bytes: bytes} = queue) do
    {{:value, entry}, entries} = :queue.out(entries)
    {entry, %{queue | entries: entries, count: count - 1, bytes: bytes - size(entry)}}
  end

  defp keep(%{kept: kept, kept_bytes: bytes} = queue, entry),
    do: %{queue | kept: :queue.in(entry, kept), kept_bytes: bytes + size(entry)}

  defp size({:event, _event}), do: 0
  defp size({_kind, text}), do: byte_size(text) + @overhead
end
