defmodule Tiebeam.Server.Subscribers do
  @moduledoc false
  # Subscribers to membership events or to the leader. `Tiebeam.Server.Publisher` has the local
  # ones. A remote subscriber misses events while its connection is busy, and later receives the
  # number of missed events.

  alias Tiebeam.{Event, Options, Table}
  alias Tiebeam.Server.{Monitor, Publisher}

  # Maximum number of remote subscribers, which are typically a few tools. Local subscribers are
  # bounded only by the process limit.
  @max_remote 256

  # `tag` is the topic of the local subscribers, and marks the table rows of the remote ones.
  # `identity` is the cluster name as other nodes know it. `remote` maps each remote subscriber to
  # its monitor and its number of missed events.
  @enforce_keys [:name, :tag, :identity, :publisher, :remote]
  defstruct @enforce_keys

  @doc "Restores the subscribers of a crashed server."
  @spec new(Options.t(), tag :: atom) :: struct
  def new(%{name: name, cluster: identity}, tag \\ :subscriber) do
    pids = :ets.select(Table.members_of(name), [{{{tag, :"$1"}}, [], [:"$1"]}])
    remote = Map.new(pids, &{&1, {Monitor.start(&1), 0}})
    publisher = Publisher.new(name)
    %__MODULE__{name: name, tag: tag, identity: identity, publisher: publisher, remote: remote}
  end

  @spec add(struct, pid) :: {:ok | {:error, term}, struct}
  def add(%{remote: remote} = subscribers, pid) do
    cond do
      node(pid) == node() ->
        {Publisher.subscribe(subscribers.publisher, pid, subscribers.tag), subscribers}

      is_map_key(remote, pid) ->
        {:ok, subscribers}

      # A monitor would dial the pid's node, and a remote caller must not be able to make this
      # node dial others.
      node(pid) not in Node.list(:connected) ->
        {{:error, :noconnection}, subscribers}

      map_size(remote) >= @max_remote ->
        {{:error, {:too_many_subscribers, @max_remote}}, subscribers}

      true ->
        :ets.insert(Table.members_of(subscribers.name), {{subscribers.tag, pid}})
        {:ok, put_in(subscribers.remote[pid], {Monitor.start(pid), 0})}
    end
  end

  @spec remove(struct, pid) :: struct
  def remove(subscribers, pid) do
    Publisher.unsubscribe(subscribers.publisher, pid, subscribers.tag)
    {subscriber, remote} = Map.pop(subscribers.remote, pid)
    with {monitor, _missed} <- subscriber, do: Monitor.stop(monitor)
    :ets.delete(Table.members_of(subscribers.name), {subscribers.tag, pid})
    %{subscribers | remote: remote}
  end

  @spec notify(struct, Event.t()) :: struct
  def notify(subscribers, event) do
    notify_local(subscribers, event)
    %{subscribers | remote: Map.new(subscribers.remote, &notify(&1, event, subscribers.identity))}
  end

  @spec notify_local(struct, event :: tuple) :: :ok
  def notify_local(%{name: name} = subscribers, event),
    do: Publisher.publish(subscribers.publisher, [subscribers.tag], {:tiebeam, name, event})

  # The local name is meaningless on another node, because several nodes may use the same one.
  defp notify({pid, {monitor, missed}}, event, identity) do
    missed =
      if missed > 0 and sent?(pid, {:tiebeam, identity, {:missed, missed}}), do: 0, else: missed

    sent? = missed == 0 and sent?(pid, {:tiebeam, identity, event})
    {pid, {monitor, if(sent?, do: 0, else: missed + 1)}}
  end

  # If there is no connection, the monitor is about to report the subscriber as down.
  defp sent?(pid, message), do: :erlang.send(pid, message, [:noconnect, :nosuspend]) != :nosuspend
end
