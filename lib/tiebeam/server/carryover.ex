defmodule Tiebeam.Server.Carryover do
  @moduledoc false
  # Carries the names, memberships, standbys and subscriptions of live processes over a restart of
  # the cluster's child. `Tiebeam.Table.Owner` copies their rows from the old tables to the new ones,
  # so the first server finds what a crashed one would have left, and replays it.
  #
  # Tiebeam's own processes and the registries of `Tiebeam.Registry.View.Offline` register again by
  # themselves. Their entries and those of other nodes become events for the subscribers.

  alias Tiebeam.{Event, Table}
  alias Tiebeam.Raft.StaleNames
  alias Tiebeam.Registry.{Key, Scopes, Views}
  alias Tiebeam.Registry.Events.{Subscriptions, UnsentEvents}
  alias Tiebeam.Server.{HeldEvents, Publisher}
  alias Tiebeam.Server.Carryover.Holder
  alias Tiebeam.Services.Cache

  @internal_scopes [:tiebeam_children, :tiebeam_failing, :tiebeam_meta]

  @doc "Keeps the rows for the next `restore/1`. The server must have exited."
  @spec save(Tiebeam.name(), ancestors :: [pid]) :: :ok
  def save(cluster, ancestors) do
    with false <- match?({:stopping, _status}, :init.get_status()),
         [_ | _] = pids <- live_processes(cluster) do
      Holder.start(cluster, copy(cluster), pids, ancestors)
    end

    :ok
  end

  @doc "Writes the saved rows, if any, to the new tables."
  @spec restore(Tiebeam.name()) :: :ok
  def restore(cluster) do
    with %{} = rows <- Holder.take(cluster) do
      members = Table.members_of(cluster)
      Enum.each(rows.names, &Scopes.insert(cluster, &1))
      :ets.insert(Table.groups_of(cluster), rows.memberships)
      :ets.insert(members, rows.members)
      :ets.insert(Publisher.new(cluster).table, rows.subscriptions)
      :ets.insert(Cache.table(cluster), rows.services)
      :ets.insert(Table.raft_of(cluster), rows.strong_names)
      for {event, last} <- rows.removals, do: UnsentEvents.put(members, event, last)
      HeldEvents.hold(cluster, rows.departures)
    end

    :ok
  end

  # In most trees, they have all stopped before the cluster.
  defp live_processes(cluster) do
    holder = [{:orelse, {:==, :"$2", node()}, {:==, {:node, :"$1"}, node()}}]
    members = Table.members_of(cluster)

    [
      Scopes.select_all(cluster, [{{{:_, :_}, :"$1", :_, :"$2"}, holder, [:"$1"]}]),
      :ets.select(Table.groups_of(cluster), [{{{:_, :_, :"$1"}, :_, :"$2"}, holder, [:"$1"]}]),
      :ets.match(members, {{:standby, :_, :_}, :"$1", :_}),
      :ets.match(members, {{:key_watcher, :"$1", :_}, :_, :_}),
      :ets.match(members, {{:subscriber, :"$1"}}),
      :ets.match(members, {{:leader_subscriber, :"$1"}}),
      :ets.match(Publisher.new(cluster).table, {{:count, :"$1"}, :_}),
      :ets.match(Cache.table(cluster), {{:watch, :"$1", :_}, :_, :_, :_})
    ]
    |> List.flatten()
    |> Enum.uniq()
    |> Enum.filter(&alive?/1)
  end

  defp alive?(pid) when node(pid) == node(), do: Process.alive?(pid)
  defp alive?(pid), do: node(pid) in Node.list(:connected)

  defp copy(cluster) do
    views = MapSet.new(Views.list(cluster), &{&1.scope, &1.kind})
    subscriptions = Subscriptions.new(cluster)

    {names, other_names} =
      cluster
      |> Scopes.select_all([{{{:_, :_}, :_, :_, :_}, [], [:"$_"]}])
      |> Enum.split_with(fn {{scope, name}, pid, _meta, owner} ->
        local?(pid, owner) and carried?(views, :unique, scope, name)
      end)

    {memberships, other_memberships} =
      cluster
      |> Table.groups_of()
      |> :ets.tab2list()
      |> Enum.split_with(fn {{scope, key, pid}, _meta, owner} ->
        local?(pid, owner) and carried?(views, :duplicate, scope, Key.to_name(key))
      end)

    removals =
      for row <- other_names ++ other_memberships,
          {{_change, scope, name, _pid, _reason}, _last} = removal = removal(row),
          Subscriptions.subscribed?(subscriptions, scope, name),
          do: removal

    %{
      names: names,
      memberships: memberships,
      members:
        cluster |> Table.members_of() |> :ets.tab2list() |> Enum.filter(&carried?(views, &1)),
      subscriptions: :ets.tab2list(Publisher.new(cluster).table),
      services: :ets.tab2list(Cache.table(cluster)),
      strong_names: if(subscriptions.used?, do: strong_names(cluster), else: []),
      removals: removals,
      departures: departures(cluster)
    }
  end

  defp local?(pid, owner), do: owner == node() or node(pid) == node()

  defp carried?(_views, _kind, _scope, name) when elem(name, 0) == :tiebeam, do: false

  defp carried?(views, kind, scope, _name),
    do: scope not in @internal_scopes and not MapSet.member?(views, {scope, kind})

  # For a row in the table of members.
  defp carried?(views, row) do
    case elem(row, 0) do
      {:choice, _pid, scope, key} ->
        carried?(views, :unique, scope, Key.to_name(key))

      {:standby, scope, key} ->
        carried?(views, :unique, scope, Key.to_name(key))

      key ->
        elem(key, 0) in ~w(guest subscriber leader_subscriber key_watcher held_event unsent_event scope stamp)a
    end
  end

  defp removal({{scope, name}, pid, meta, _owner}),
    do: {{:unregistered, scope, name, pid, :restarted}, meta}

  defp removal({{scope, key, pid}, meta, _owner}),
    do: {{:left, scope, Key.to_name(key), pid, :restarted}, meta}

  defp strong_names(cluster) do
    table = Table.raft_of(cluster)
    StaleNames.clear_table(table)
    :ets.tab2list(table)
  end

  # The new core reports each member as up again.
  defp departures(cluster) do
    for %{status: status} = member when status in [:alive, :suspect] <-
          Table.Members.list(cluster),
        do: Event.from_notice({:down, %{member | status: :dead}})
  end
end
