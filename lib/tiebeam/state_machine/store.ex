defmodule Tiebeam.StateMachine.Store do
  @moduledoc false
  # Sends a replica's requests to the cluster's server, and turns that server's messages into the
  # core's events. The server sends the changes of an internal watch before its later replies.

  alias Tiebeam.{Raft, Table}
  alias Tiebeam.StateMachine.{Call, Core}

  # - `server`, `monitor`: the server's pid and its monitor, from the first request until it exits.
  # - `pending`: the id and the kind of each request, by reference.
  @enforce_keys [:cluster, :prefix]
  defstruct @enforce_keys ++ [:server, :monitor, pending: %{}]

  @type t :: %__MODULE__{}

  @doc "Whether a message is one for `event/2`."
  defguard is_message(store, message)
           when is_tuple(message) and tuple_size(message) >= 2 and
                  (is_map_key(store.pending, elem(message, 0)) or
                     (elem(message, 0) == :tiebeam and elem(message, 1) == store.cluster) or
                     (elem(message, 0) == :DOWN and elem(message, 1) == store.monitor))

  @doc "Fails if this node is in no Raft group, and raises if the cluster is not running."
  @spec open(Tiebeam.name(), name :: binary) :: {:ok, t} | {:error, term}
  def open(cluster, name) do
    prefix = "tiebeam/machine/#{name}/"

    case Raft.watch_internal(cluster, prefix) do
      {:ok, _revision} -> {:ok, %__MODULE__{cluster: cluster, prefix: prefix}}
      {:error, reason} -> {:error, reason}
    end
  end

  @doc "Sends a request. Without a server, returns its failure instead."
  @spec request(t, Core.id(), Core.request(), timeout :: non_neg_integer) ::
          {:ok, t} | {:error, Core.event()}
  def request(%{server: nil} = store, id, request, timeout) do
    case Table.if_running(nil, fn -> Process.whereis(Table.process(store.cluster)) end) do
      nil -> {:error, {:replied, id, failure(:other, {:error, :no_quorum})}}
      pid -> request(%{store | server: pid, monitor: Process.monitor(pid)}, id, request, timeout)
    end
  end

  def request(store, id, request, timeout) do
    reference = Raft.request_async(store.server, command(store, request), max(timeout, 1))
    kind = if match?({:keys, _prefix}, request), do: :keys, else: :rows
    {:ok, %{store | pending: Map.put(store.pending, reference, {id, kind})}}
  end

  defp command(store, :barrier), do: {:watch_internal, store.prefix}
  defp command(_store, {:watch, prefix}), do: {:watch_internal, prefix}
  defp command(_store, {:read, key}), do: {:get, key, :linear}
  defp command(_store, {:put, key, value, condition}), do: {:put, key, value, expect(condition)}
  defp command(_store, {:delete, key, condition}), do: {:delete, key, expect(condition)}
  defp command(_store, {_list_or_keys, prefix}), do: {:list, prefix, {:at_least, 0}}

  defp expect(nil), do: :anything
  defp expect(revision), do: {:revision, revision}

  @doc "Returns the event for a message, or `nil` if the core needs none."
  @spec event(t, message :: tuple) :: {Core.event() | nil, t}
  def event(store, {:tiebeam, _cluster, {:kv, :put, key, value, revision}}),
    do: {{:changed, key, Raft.encode(value), revision}, store}

  def event(store, {:tiebeam, _cluster, {:kv, :delete, key, revision}}),
    do: {{:changed, key, nil, revision}, store}

  # The server has crashed, or this node has joined another Raft group or dropped out.
  def event(store, {:tiebeam, _cluster, {:kv, :unwatched, _prefix}}),
    do: {:server_exited, %{store | pending: %{}}}

  def event(store, {:tiebeam, _cluster, _other}), do: {nil, store}

  def event(store, {:DOWN, _monitor, :process, _server, _reason}),
    do: {:server_exited, %{store | server: nil, monitor: nil, pending: %{}}}

  def event(store, {reference, reply}) do
    {{id, kind}, pending} = Map.pop!(store.pending, reference)
    if reply in [:no_leader, :unknown], do: Call.group_failed()
    {{:replied, id, reply(reply, kind)}, %{store | pending: pending}}
  end

  defp reply({:done, revision}, _kind), do: {:done, revision}
  defp reply({:value, nil}, _kind), do: {:done, 0}
  defp reply({:value, {revision, _value}}, _kind), do: {:done, revision}
  defp reply({:values, listing}, kind), do: {kind, listing}
  defp reply({:differs, _revision} = reason, _kind), do: failure(:differs, {:error, reason})
  defp reply({:full, :store} = reason, _kind), do: failure(:full, {:error, reason})
  defp reply(:unknown, _kind), do: failure(:unknown, {:error, :unknown})
  defp reply(other, _kind), do: failure(:other, Raft.error(other))

  defp failure(kind, {:error, reason} = error),
    do: {:failed, kind, :erlang.term_to_binary(error), inspect(reason)}

  @doc "Returns the size of all keys and values in the store, or 0 if it is unknown."
  @spec bytes(t) :: non_neg_integer
  def bytes(%{cluster: cluster}),
    do: Table.if_running(nil, fn -> Table.Status.get(cluster).store[:bytes] end) || 0
end
