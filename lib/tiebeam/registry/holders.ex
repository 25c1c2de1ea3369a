defmodule Tiebeam.Registry.Holders do
  @moduledoc false
  # The processes whose names and memberships this node answers for, and whose end the core must hear of.

  alias Tiebeam.Registry.Watcher
  alias Tiebeam.Server.Monitor

  # The number of processes of other nodes, each with a monitor: a few services of nodes that have no registry.
  @max_guests 4096

  # `watcher` watches the processes of this node that have or had entries; `unwatched` are processes that it has not been told of yet.
  # `guests` are the processes of other nodes, with their monitors.
  @enforce_keys [:watcher]
  defstruct @enforce_keys ++ [unwatched: [], guests: %{}]

  @spec new() :: struct
  def new, do: %__MODULE__{watcher: Watcher.start_link()}

  @doc "Adds the process that a request is about, if it is about one."
  @spec add(struct, pid | nil) :: {:ok, struct} | {:error, term}
  def add(holders, nil), do: {:ok, holders}

  def add(holders, pid) when node(pid) == node(), do: {:ok, add_local(holders, [pid])}

  def add(%{guests: guests} = holders, pid) when is_map_key(guests, pid), do: {:ok, holders}

  def add(%{guests: guests} = holders, pid) do
    cond do
      # A monitor would dial the pid's node, and a remote caller must not be able to make this node dial others.
      node(pid) not in Node.list(:connected) -> {:error, {:noconnection, node(pid)}}
      map_size(guests) >= @max_guests -> {:error, {:too_many_guests, @max_guests}}
      true -> {:ok, %{holders | guests: Map.put(guests, pid, Monitor.start(pid))}}
    end
  end

  @doc "Adds processes of this node."
  @spec add_local(struct, [pid]) :: struct
  def add_local(holders, pids), do: %{holders | unwatched: pids ++ holders.unwatched}

  @doc "Starts to watch the processes of all requests that the core has been told of."
  @spec watch(struct) :: struct
  def watch(%{unwatched: []} = holders), do: holders

  def watch(holders) do
    Watcher.watch(holders.watcher, holders.unwatched)
    %{holders | unwatched: []}
  end

  @doc "Returns whether a process still runs."
  @spec alive?(struct, pid) :: boolean
  def alive?(_holders, pid) when node(pid) == node(), do: Process.alive?(pid)
  def alive?(holders, pid), do: is_map_key(holders.guests, pid)

  @doc "Forgets a process that has ended."
  @spec ended(struct, pid) :: struct
  def ended(holders, pid), do: %{holders | guests: Map.delete(holders.guests, pid)}
end
