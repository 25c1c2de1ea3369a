defmodule Tiebeam.KV.Listing do
  @moduledoc false
  # Lists keys at one revision. The core copies them in one step.
  #
  # A local listing reads the table instead, so that it does not depend on the server. The table's
  # row `{:keys_version, version}` shows whether a key has changed meanwhile, as in a seqlock. The
  # version is `:changing` while the server writes the keys of a step, and missing without keys.

  alias Tiebeam.{KV, Leader, Native, Raft, Table}

  @type rows :: [{KV.key(), KV.value(), KV.revision()}]

  @doc "Requests a listing from the core."
  @spec request(Tiebeam.name(), prefix :: binary, read :: term, timeout :: non_neg_integer) ::
          {:ok, rows} | {:error, Leader.error()}
  def request(cluster, prefix, read, timeout) do
    case Raft.request(cluster, {:list, prefix, read}, timeout) do
      {:values, listing} -> {:ok, take(listing, [])}
      other -> Raft.error(other)
    end
  end

  defp take(listing, pages) do
    {page, more?} = Native.listing_take(listing)
    pages = [decode(page) | pages]
    if more?, do: take(listing, pages), else: pages |> Enum.reverse() |> Enum.concat()
  end

  @doc "Lists the local replica. Needs the server only if that is changing keys."
  @spec local(Tiebeam.name(), prefix :: binary, timeout :: non_neg_integer) ::
          {:ok, rows} | {:error, Leader.error()}
  def local(cluster, prefix, timeout) do
    table = Table.raft_of(cluster)

    with version when is_integer(version) <- version(table),
         rows = scan(table, {:key, prefix}, prefix, []),
         ^version <- version(table) do
      {:ok, decode(rows)}
    else
      nil -> {:ok, []}
      _changed -> request(cluster, prefix, :local, timeout)
    end
  end

  @doc "The server calls this before the first key that it writes to the table in a step."
  @spec begin_changes(:ets.table()) :: true
  def begin_changes(table), do: :ets.insert(table, {:keys_version, :changing})

  @doc "The server calls this when the table holds one revision again."
  @spec end_changes(:ets.table()) :: true
  def end_changes(table), do: :ets.insert(table, {:keys_version, System.unique_integer()})

  @doc "The server calls this before it clears the table."
  @spec reset(:ets.table()) :: true
  def reset(table), do: :ets.delete(table, :keys_version)

  defp version(table), do: :ets.lookup(table, :keys_version)[:keys_version]

  # The table is ordered, so matching keys directly follow the prefix.
  defp scan(table, {:key, key} = current, prefix, rows) do
    if String.starts_with?(key, prefix) do
      found =
        for {_key, revision, value} <- :ets.lookup(table, current), do: {key, value, revision}

      scan(table, :ets.next(table, current), prefix, found ++ rows)
    else
      Enum.reverse(rows)
    end
  end

  defp scan(_table, _other, _prefix, rows), do: Enum.reverse(rows)

  defp decode(rows),
    do: for({key, value, revision} <- rows, do: {key, Raft.decode!(value), revision})
end
