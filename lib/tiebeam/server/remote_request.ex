defmodule Tiebeam.Server.RemoteRequest do
  @moduledoc false
  # Serves requests from any node, with or without the package:
  # `GenServer.call({:tiebeam, node}, request)`.
  #
  # | request | reply |
  # |---|---|
  # | `:members` | `[%Tiebeam.Member{}]` |
  # | `:health` | `t:Tiebeam.health/0` |
  # | `:metrics` | `t:Tiebeam.metrics/0` |
  # | `{:subscribe, pid}` | `:ok`, `{:error, :noconnection}`, `{:error, {:too_many_subscribers, limit}}` |
  # | `{:unsubscribe, pid}` | `:ok` |
  # | `{:whereis, scope, name}` | `pid`, `nil` |
  # | `{:lookup, scope, name}` | `{pid, meta}`, `nil` |
  # | `{:register, scope, name, pid}`, optionally with `meta` | `:ok`, `{:error, {:taken, pid}}`, `{:error, {:invalid, text}}` |
  # | `{:unregister, scope, name}`, for a process on the calling node | `:ok`, `{:error, :unknown}`, `{:error, {:taken, pid}}`, `{:error, {:invalid, text}}` |
  # | `{:members, scope, group}` | `[pid]` |
  # | `{:join, scope, group, pid}`, optionally with `meta`; `{:leave, scope, group, pid}` | as for names |
  # | `{:names, scope}` | `[{name, pid, meta}]` |
  # | `:all_names`: the application's names in all scopes | `[{scope, name, pid, meta}]` |
  # | `{:child_names, pid}`, for a supervised child on this node | `[{supervisor name, id}]` |
  # | `{:groups, scope}` | `[{group, [{pid, meta}]}]` |
  # | `:all_groups`: the application's groups in all scopes | `[{scope, group, pid, meta}]` |
  # | `:status` | the map behind `/status` |
  # | `{:inspect, terms}` | their texts in the status |
  # | `:owners` | `%{singletons: [{name, node, token, state}], partitions: [{ring, node, count}]}` |
  #
  # `Tiebeam.Server` handles the first five itself. See `Tiebeam.Raft.RemoteRequest` for
  # leader, key and lock requests.

  alias Tiebeam.{Member, Raft, Registry, Status, Table}

  @doc """
  Returns the reply, `:later` if another process will reply, or a request to submit to the core.
  """
  @spec handle(term, GenServer.from(), Tiebeam.name(), Raft.RemoteRequest.counter()) ::
          {:reply, term} | :later | {:ask, tuple}
  def handle(request, from, cluster, in_flight) do
    with {:change, operation, scope, name, pid, meta} <- parse(request),
         {:ok, pid} <- authorize(cluster, operation, {scope, name}, pid, from),
         {:ok, request} <-
           Registry.request(operation, scope, name, pid, meta, Registry.conflict(cluster)) do
      {:ask, request}
    else
      {:read, read} ->
        {:reply, read.(cluster)}

      {:long_read, read} ->
        spawn(fn -> GenServer.reply(from, read.(cluster)) end)
        :later

      {:error, reason} ->
        {:reply, {:error, {:invalid, Registry.describe(reason)}}}

      nil ->
        Raft.RemoteRequest.handle(request, from, cluster, in_flight)
    end
  end

  defp parse(:status), do: status_read(&Status.read/1)
  defp parse(:owners), do: status_read(&Status.Inventory.owners_reply/1)

  defp parse({:inspect, terms}) when length(terms) >= 0,
    do: {:long_read, fn _cluster -> Enum.map(terms, &Status.Names.text/1) end}

  defp parse(request), do: Registry.API.RemoteRequest.parse(request)

  defp status_read(read),
    do:
      {:long_read,
       fn cluster -> Table.if_running({:error, :stopped}, fn -> read.(cluster) end) end}

  # Only the current holder's node, or this node, may unregister a name.
  defp authorize(cluster, :unregister, key, nil, {caller, _tag}) do
    case Registry.Scopes.lookup(cluster, Registry.Name.normalize(key)) do
      [{_key, pid, _meta, owner}]
      when node(caller) != node() and node(pid) != node(caller) and
             (owner == node() or not is_atom(owner)) ->
        {:error, {:not_theirs, pid, node(pid)}}

      [{_key, pid, _meta, _owner}] ->
        {:ok, pid}

      [] ->
        {:ok, nil}
    end
  end

  defp authorize(_cluster, :leave, _key, pid, {caller, _tag})
       when node(caller) != node() and node(pid) != node(caller),
       do: {:error, {:not_theirs, pid, node(pid)}}

  # A remote node may register its processes here only if it has no registry of its own. Local
  # processes can always be registered.
  defp authorize(_cluster, _operation, _key, pid, _from) when node(pid) == node(), do: {:ok, pid}

  defp authorize(cluster, _operation, _key, pid, {caller, _tag}) when node(pid) == node(caller) do
    case Table.Members.get(cluster, node(pid)) do
      %Member{kind: kind, status: status} when kind != :plain and status in [:alive, :suspect] ->
        {:error, {:not_local, pid, node(pid)}}

      _ ->
        {:ok, pid}
    end
  end

  defp authorize(_cluster, _operation, _key, pid, _from),
    do: {:error, {:not_local, pid, node(pid)}}
end
