defmodule Tiebeam.Table.Started do
  @moduledoc false
  # The rings, pools and singletons that this node has seen started, or has logged as unknown. Their
  # names are hashed, which bounds the rows. A collision only suppresses that hint.

  @hashes 65_536

  @doc "Records that a process group has had a member, if it belongs to such work."
  @spec put(atom, group :: term) :: true
  def put(cluster, {:tiebeam, :child, name}), do: put(cluster, {:tiebeam, :singleton, name})

  def put(cluster, {:tiebeam, kind, name}) when kind in [:ring, :pool, :singleton],
    do: :ets.insert(cluster, {key(kind, name)})

  def put(_cluster, _group), do: true

  @doc "Records the work, and returns whether it is new."
  @spec put_new(atom, :ring | :pool | :singleton, name :: term) :: boolean
  def put_new(cluster, kind, name), do: :ets.insert_new(cluster, {key(kind, name)})

  defp key(kind, name),
    do: {:started, :erlang.phash2({kind, Tiebeam.Registry.Name.normalize(name)}, @hashes)}
end
