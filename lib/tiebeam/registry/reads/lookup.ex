defmodule Tiebeam.Registry.Reads.Lookup do
  @moduledoc false
  # Name lookups and counts, served from the local tables.

  alias Tiebeam.Table
  alias Tiebeam.Registry.{Name, Scopes, Strong}
  alias Tiebeam.Registry.Reads.Listing
  alias Tiebeam.Registry.Writes.Claim

  @doc "Returns the holder of a name, or `nil`."
  def find(cluster, scope, name), do: with({pid, _meta} <- entry(cluster, scope, name), do: pid)

  @doc "Returns the holder of a name and its metadata, or `nil`."
  def entry(_cluster, :global, name) do
    with pid when is_pid(pid) <- :global.whereis_name(name),
         do: {pid, nil},
         else: (:undefined -> nil)
  end

  def entry(cluster, :strong, name) do
    with {pid, meta, _token} <- Strong.row(cluster, name), do: {pid, meta}
  end

  def entry(cluster, scope, name) do
    case rows(cluster, scope, name) do
      [{_key, pid, meta, _owner}] -> unless Listing.exited?(pid), do: {pid, meta}
      [] -> nil
    end
  rescue
    error in ArgumentError -> Table.read_failed!(cluster, error, __STACKTRACE__)
  end

  @doc "Returns `{name, pid, metadata}` for each name that has a holder, as one listing."
  def entries(cluster, :global, names),
    do: for(name <- names, {pid, meta} <- [entry(cluster, :global, name)], do: {name, pid, meta})

  def entries(cluster, :strong, names),
    do: cluster |> Strong.names(names) |> Listing.filter(&elem(&1, 1))

  def entries(cluster, scope, names) do
    Table.read(cluster, fn ->
      for(name <- names, {_, pid, meta, _} <- rows(cluster, scope, name), do: {name, pid, meta})
    end)
    |> Listing.filter(&elem(&1, 1))
  end

  @compile {:inline, rows: 3}
  defp rows(cluster, scope, name),
    do: with([] <- Scopes.lookup(cluster, {scope, name}), do: normalized(cluster, scope, name))

  # Rows have normalized names. Checking that only after a miss keeps hits fast.
  defp normalized(cluster, scope, name) do
    case Name.normalize(name) do
      ^name -> []
      name -> Scopes.lookup(cluster, {scope, name})
    end
  end

  @doc "Returns whether the options hide a process because its node is suspect."
  def hidden?(cluster, pid, options),
    do: options[:hide_suspect] == true and Table.Members.suspect?(cluster, node(pid))

  @doc "Returns the number of names in a scope, according to the local tables."
  def count(_cluster, :global), do: length(:global.registered_names())
  def count(cluster, :strong), do: length(Listing.filter(Strong.names(cluster), &elem(&1, 1)))
  def count(cluster, scope), do: Table.read(cluster, fn -> synced_count(cluster, scope) end)

  defp synced_count(cluster, scope) do
    Claim.sync(cluster)
    Scopes.count(cluster, scope)
  end
end
