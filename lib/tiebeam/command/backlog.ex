defmodule Tiebeam.Command.Backlog do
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
  def push(%{entries: entries, count: count, bytes: bytes} = backlog, entry, keep? \\ nil) do
    entries = :queue.in(entry, entries)
    trim(%{backlog | entries: entries, count: count + 1, bytes: bytes + size(entry)}, keep?)
  end

  @doc "Removes the oldest entry."
  @spec pop(t) :: {entry, t} | :empty
  def pop(backlog) do
    case :queue.out(backlog.kept) do
      {{:value, entry}, kept} ->
        {entry, %{backlog | kept: kept, kept_bytes: backlog.kept_bytes - size(entry)}}

      {:empty, _kept} ->
        if backlog.count == 0, do: :empty, else: shift(backlog)
    end
  end

  defp trim(%{count: count, bytes: bytes} = backlog, keep?)
       when count > backlog.max_count or bytes > backlog.max_bytes do
    {entry, backlog} = shift(backlog)
    backlog |> evict(entry, keep?) |> trim(keep?)
  end

  defp trim(backlog, _keep?), do: backlog

  defp evict(backlog, {:event, _event} = entry, _keep?), do: keep(backlog, entry)

  defp evict(backlog, {kind, text} = entry, keep?) do
    # A part of a binary would retain all of it.
    if keep? && backlog.kept_bytes < backlog.max_bytes && keep?.(text),
      do: keep(backlog, {kind, :binary.copy(text)}),
      else: %{backlog | dropped: backlog.dropped + amount(entry)}
  end

  defp amount({:chunk, bytes}), do: byte_size(bytes)
  # An empty line would not have been logged.
  defp amount({:eol, ""}), do: 0
  defp amount(_line), do: 1

  defp shift(%{entries: entries, count: count, bytes: bytes} = backlog) do
    {{:value, entry}, entries} = :queue.out(entries)
    {entry, %{backlog | entries: entries, count: count - 1, bytes: bytes - size(entry)}}
  end

  defp keep(%{kept: kept, kept_bytes: bytes} = backlog, entry),
    do: %{backlog | kept: :queue.in(entry, kept), kept_bytes: bytes + size(entry)}

  defp size({:event, _event}), do: 0
  defp size({_kind, text}), do: byte_size(text) + @overhead
end
