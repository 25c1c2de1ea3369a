defmodule Tiebeam.Table.Managers do
  @moduledoc false
  # The local manager process of each ring, pool, eventual singleton and supervisor replica.

  import Tiebeam.Table, only: [members_of: 1, read: 2]

  alias Tiebeam.Registry.Key

  @typedoc """
  What a manager manages. A singleton has one only if it needs no voters. `:replica` is a
  `Tiebeam.DynamicSupervisor.Replica`.
  """
  @type kind :: :ring | :pool | :singleton | :replica

  @type manager :: {pid, Tiebeam.Placement.Policy.t()}

  @typedoc "What a cast is for. `:leader` is the worker of a pool on the leader's node."
  @type target :: {:ring | :pool | :leader, Tiebeam.Registry.name()}

  @doc "Returns a manager, which may have exited, and its policy."
  @spec get(atom, kind, Tiebeam.Registry.name()) :: manager | nil
  def get(cluster, kind, name) do
    case read(cluster, fn -> :ets.lookup(members_of(cluster), key(kind, name)) end) do
      [{_key, manager}] -> manager
      [] -> nil
    end
  end

  @doc "Stores a manager, unless another live process is stored."
  @spec put_new(atom, kind, Tiebeam.Registry.name(), manager) :: :ok | {:error, pid}
  def put_new(cluster, kind, name, {pid, policy} = manager) do
    members = read(cluster, fn -> members_of(cluster) end)
    key = key(kind, name)
    if policy.away_from != nil, do: :ets.insert(members, {avoidance(policy.away_from, key)})

    case not :ets.insert_new(members, {key, manager}) and :ets.lookup(members, key) do
      false ->
        :ok

      [{_key, {^pid, _policy}}] ->
        :ok

      [{_key, {other, _policy}} = row] ->
        if Process.alive?(other) do
          {:error, other}
        else
          # Deletes only this row, because another caller may have replaced it.
          :ets.delete_object(members, row)
          put_new(cluster, kind, name, manager)
        end

      [] ->
        put_new(cluster, kind, name, manager)
    end
  end

  @spec delete(atom, kind, Tiebeam.Registry.name(), pid) :: :ok
  def delete(cluster, kind, name, pid) do
    {members, key} = {members_of(cluster), key(kind, name)}

    for {_key, {^pid, policy}} = row <- :ets.lookup(members, key) do
      :ets.delete(members, avoidance(policy.away_from, key))
      :ets.delete_object(members, row)
    end

    :ok
  end

  @doc "Records the attributes that an operator has set for a manager."
  @spec put_overrides(atom, kind, Tiebeam.Registry.name(), map) :: :ok
  def put_overrides(cluster, kind, name, overrides) do
    members = members_of(cluster)
    key = {:admin, key(kind, name)}

    if overrides == %{},
      do: :ets.delete(members, key),
      else: :ets.insert(members, {key, overrides})

    :ok
  end

  @spec overrides(atom, kind, Tiebeam.Registry.name()) :: map
  def overrides(cluster, kind, name) do
    case :ets.lookup(members_of(cluster), {:admin, key(kind, name)}) do
      [{_key, overrides}] -> overrides
      [] -> %{}
    end
  end

  @doc "Leaves the recent failures of a manager's slots to its successor."
  @spec put_failures(atom, kind, Tiebeam.Registry.name(), map) :: true
  def put_failures(cluster, kind, name, failures),
    do: :ets.insert(members_of(cluster), {{:failures, key(kind, name)}, failures})

  @spec take_failures(atom, kind, Tiebeam.Registry.name()) :: map
  def take_failures(cluster, kind, name) do
    case :ets.take(members_of(cluster), {:failures, key(kind, name)}) do
      [{_key, failures}] -> failures
      [] -> %{}
    end
  end

  @doc "Stores the function behind `eligible_peer?/3`, whose rules belong to a higher layer."
  @spec put_peer_check(atom, (atom, kind, Tiebeam.Registry.name() -> boolean)) :: true
  def put_peer_check(cluster, check),
    do:
      :ets.insert(read(cluster, fn -> members_of(cluster) end), {{:manager, :peer_check}, check})

  @doc "Returns whether another node would take over this node's work, which has no voters."
  @spec eligible_peer?(atom, kind, Tiebeam.Registry.name()) :: boolean
  def eligible_peer?(cluster, kind, name) do
    rows = :ets.lookup(members_of(cluster), {:manager, :peer_check})
    Enum.any?(rows, fn {_key, check} -> check.(cluster, kind, name) end)
  end

  @doc "Records that a cast has timed out. That lasts until `end_outage/2` or `notify/3`."
  @spec begin_outage(atom, target) :: true
  def begin_outage(cluster, target), do: :ets.insert(members_of(cluster), {outage(target)})

  @spec outage?(atom, target) :: boolean
  def outage?(cluster, target), do: :ets.member(members_of(cluster), outage(target))

  @doc "Takes no write lock unless there is an outage."
  @spec end_outage(atom, target) :: boolean
  def end_outage(cluster, target),
    do: outage?(cluster, target) and :ets.delete(members_of(cluster), outage(target))

  @doc "Notifies a manager, if there is one, that its claims changed. That ends an outage."
  @spec notify(:ets.table(), kind, Tiebeam.Registry.name()) :: :ok
  def notify(members, kind, name) do
    :ets.delete(members, outage({kind, name}))
    send_changed(members, key(kind, name))
  end

  @doc "Notifies the managers of this name, and those that are placed away from it."
  @spec notify_concerned(:ets.table(), Tiebeam.Registry.name()) :: :ok
  def notify_concerned(members, name) do
    own = for kind <- [:ring, :pool, :singleton, :replica], do: key(kind, name)
    avoiding = :ets.select(members, [{{avoidance(name, :"$1")}, [], [:"$1"]}])
    Enum.each(own ++ avoiding, &send_changed(members, &1))
  end

  defp send_changed(members, key) do
    for {_key, {pid, _policy}} <- :ets.lookup(members, key), do: send(pid, :changed)
    :ok
  end

  @doc "Notifies all managers that the suspects or the leader changed."
  @spec notify_all(:ets.table()) :: :ok
  def notify_all(members) do
    for pid <- :ets.select(members, [{{{:manager, :_, :_}, {:"$1", :_}}, [], [:"$1"]}]),
        do: send(pid, :changed)

    :ok
  end

  defp key(kind, name), do: {:manager, kind, Key.from_name(name)}
  defp outage({kind, name}), do: {:outage, kind, Key.from_name(name)}
  defp avoidance(away_from, key), do: {:away_from, Key.from_name(away_from), key}
end
