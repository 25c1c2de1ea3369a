defmodule Tiebeam.Table.Started do
  @moduledoc false
  # The rings, pools and singletons that this node has ever seen started. Their names are hashed,
  # which bounds the rows. After a collision, a mistake only looks like an outage.

  @hashes 65_536

  @doc "Records that a process group has had a member, if it belongs to such work."
  @spec put(atom, group :: term) :: true
  def put(cluster, {:tiebeam, :child, name}), do: put(cluster, {:tiebeam, :singleton, name})

  def put(cluster, {:tiebeam, kind, name}) when kind in [:ring, :pool, :singleton],
    do: :ets.insert(cluster, {key(kind, name)})

  def put(_cluster, _group), do: true

  @doc "Records that this node has resumed from its disk, so it has forgotten what it had seen."
  @spec put_resumed(atom) :: true
  def put_resumed(cluster), do: :ets.insert(cluster, {{:started, :any}})

  @doc "Returns whether this node may have seen the work started."
  @spec member?(atom, :ring | :pool | :singleton, name :: term) :: boolean
  def member?(cluster, kind, name),
    do: :ets.member(cluster, key(kind, name)) or :ets.member(cluster, {:started, :any})

  defp key(kind, name),
    do: {:started, :erlang.phash2({kind, Tiebeam.Registry.Name.normalize(name)}, @hashes)}
end
