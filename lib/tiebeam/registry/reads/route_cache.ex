defmodule Tiebeam.Registry.Reads.RouteCache do
  @moduledoc false
  # Caches the workers of each pool, the child of each singleton and the partition counts and serving
  # participants of each ring, until one of their groups changes. Callers fill it, so a change costs the server one
  # deletion in a group of any size.
  # Ordinary groups are not cached: with many small ones, that costs more than it saves.
  #
  # A caller marks the row before it reads the groups, and the server deletes the row after each
  # change. A value is valid only beside its own mark, so none can be older than the last change.

  alias Tiebeam.{Group, Table}
  alias Tiebeam.Registry.Name

  @doc """
  Returns the cached result of `read`, which may list local processes that have exited. Without a
  worker, returns `[]`. That is not cached, because no change might ever delete it.
  """
  @spec fetch(Tiebeam.name(), :pool | :singleton | :ring | :ring_casts, name :: term, (-> list)) ::
          list
  def fetch(cluster, kind, name, read) do
    case :ets.lookup(cluster, {:workers, kind, name}) do
      [{_key, mark, {mark, value}}] ->
        value

      _missing ->
        if Group.find_value(cluster, group(kind, name), fn _metadata -> true end),
          do: fill(:ets.whereis(cluster), {:workers, kind, Name.normalize(name)}, read),
          else: []
    end
  rescue
    error in ArgumentError -> Table.read_failed!(cluster, error, __STACKTRACE__)
  end

  @doc "Returns the process group of a pool's workers, or of a singleton's child."
  @spec workers(:pool | :singleton, name :: term) :: tuple
  def workers(:pool, name), do: {:tiebeam, :workers, name}
  def workers(:singleton, name), do: {:tiebeam, :child, name}

  defp group(kind, name) when kind in [:ring, :ring_casts], do: {:tiebeam, :ring, name}
  defp group(kind, name), do: workers(kind, name)

  # Concurrent callers share a mark. Otherwise they could keep invalidating each other's values.
  defp fill(table, key, read) do
    :ets.insert_new(table, {key, make_ref(), nil})
    rows = :ets.lookup(table, key)
    value = read.()

    for {_key, mark, _value} <- rows do
      if value == [],
        do: :ets.delete(table, key),
        else: :ets.update_element(table, key, {3, {mark, value}})
    end

    value
  end

  @doc "Must follow each change to a group's rows, before any reply or event."
  @spec invalidate(Tiebeam.name(), group :: term) :: true
  def invalidate(cluster, {:tiebeam, role, name}) when role in [:pool, :workers],
    do: :ets.delete(cluster, {:workers, :pool, name})

  def invalidate(cluster, {:tiebeam, :child, name}),
    do: :ets.delete(cluster, {:workers, :singleton, name})

  def invalidate(cluster, {:tiebeam, :ring, name}) do
    :ets.delete(cluster, {:workers, :ring_casts, name})
    :ets.delete(cluster, {:workers, :ring, name})
  end

  def invalidate(_cluster, _group), do: true

  @doc "Deletes all values. A server may have crashed between a change and `invalidate/2`."
  @spec clear(Tiebeam.name()) :: true
  def clear(cluster), do: :ets.match_delete(cluster, {{:workers, :_, :_}, :_, :_})
end
