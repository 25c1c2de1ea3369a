defmodule Tiebeam.Server.Subscribers do
  @moduledoc false
  # Subscribers to membership events or to the leader. A remote subscriber misses events while its
  # connection is busy, and later receives the number of missed events.

  alias Tiebeam.{Event, Options, Table}
  alias Tiebeam.Server.Monitor

  # Maximum number of remote subscribers, which are typically a few tools. Local subscribers are
  # bounded only by the process limit.
  @max_remote 256

  # `tag` marks their rows in the table.
  # `identity` is the cluster name as other nodes know it. `processes` maps each subscriber to its
  # monitor and its number of missed events.
  @enforce_keys [:name, :tag, :identity, :processes]
  defstruct @enforce_keys

  @doc "Restores the subscribers of a crashed server."
  @spec new(Options.t(), tag :: atom) :: struct
  def new(%{name: name, cluster: identity}, tag \\ :subscriber) do
    processes = Map.new(list(name, tag), &{&1, {Monitor.start(&1), 0}})
    %__MODULE__{name: name, tag: tag, identity: identity, processes: processes}
  end

  @doc "Returns the subscribers, which the table keeps across server restarts."
  @spec list(Tiebeam.name(), tag :: atom) :: [pid]
  def list(name, tag \\ :subscriber),
    do: :ets.select(Table.members_of(name), [{{{tag, :"$1"}}, [], [:"$1"]}])

  @spec add(struct, pid) :: {:ok | {:error, term}, struct}
  def add(%{processes: processes} = subscribers, pid) when is_map_key(processes, pid),
    do: {:ok, subscribers}

  def add(%{processes: processes} = subscribers, pid) do
    with :ok <- admit(processes, pid) do
      :ets.insert(Table.members_of(subscribers.name), {{subscribers.tag, pid}})
      {:ok, %{subscribers | processes: Map.put(processes, pid, {Monitor.start(pid), 0})}}
    else
      error -> {error, subscribers}
    end
  end

  defp admit(processes, pid) do
    cond do
      local?(pid) -> :ok
      # A monitor would dial the pid's node, and a remote caller must not be able to make this
      # node dial others.
      node(pid) not in Node.list(:connected) -> {:error, :noconnection}
      Enum.count(processes, fn {pid, _} -> not local?(pid) end) < @max_remote -> :ok
      true -> {:error, {:too_many_subscribers, @max_remote}}
    end
  end

  @spec remove(struct, pid) :: struct
  def remove(subscribers, pid) do
    {subscriber, processes} = Map.pop(subscribers.processes, pid)
    with {monitor, _missed} <- subscriber, do: Monitor.stop(monitor)
    :ets.delete(Table.members_of(subscribers.name), {subscribers.tag, pid})
    %{subscribers | processes: processes}
  end

  @spec notify(struct, Event.t()) :: struct
  def notify(subscribers, event),
    do: %{
      subscribers
      | processes: Map.new(subscribers.processes, &notify(&1, event, subscribers))
    }

  defp notify({pid, {monitor, missed}}, event, %{name: name, identity: identity}) do
    if local?(pid) do
      send(pid, {:tiebeam, name, event})
      {pid, {monitor, 0}}
    else
      # The local name is meaningless on another node, because several nodes may use the same one.
      missed =
        if missed > 0 and sent?(pid, {:tiebeam, identity, {:missed, missed}}), do: 0, else: missed

      sent? = missed == 0 and sent?(pid, {:tiebeam, identity, event})
      {pid, {monitor, if(sent?, do: 0, else: missed + 1)}}
    end
  end

  # If there is no connection, the monitor is about to report the subscriber as down.
  defp sent?(pid, message), do: :erlang.send(pid, message, [:noconnect, :nosuspend]) != :nosuspend

  defp local?(pid), do: node(pid) == node()
end
