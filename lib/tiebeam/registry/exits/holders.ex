defmodule Tiebeam.Registry.Exits.Holders do
  @moduledoc false
  # Tracks the processes whose names and memberships this node owns, so that their exits are
  # reported to the core.

  alias Tiebeam.Registry.Exits.Watcher
  alias Tiebeam.Server.Monitor

  # Maximum number of remote processes, each with a monitor. These are typically a few services on
  # nodes without a registry.
  @max_remote_holders 4096

  # `watcher` monitors the local processes that have or had entries, and `unwatched` lists those
  # not yet sent to it. `remote_holders` maps remote processes to their monitors.
  @enforce_keys [:watcher, :tables]
  defstruct @enforce_keys ++ [unwatched: [], remote_holders: %{}]

  @spec new() :: struct
  def new, do: start_watcher(%__MODULE__{watcher: nil, tables: Watcher.new_tables()})

  @doc "Starts the watcher, or replaces one that has exited."
  @spec start_watcher(struct) :: struct
  def start_watcher(holders), do: %{holders | watcher: Watcher.start_link(holders.tables)}

  @doc "Adds a request's process, if it has one."
  @spec add(struct, pid | nil) :: {:ok, struct} | {:error, term}
  def add(holders, nil), do: {:ok, holders}

  def add(holders, pid) when node(pid) == node(), do: {:ok, add_local(holders, [pid])}

  def add(%{remote_holders: remote_holders} = holders, pid) when is_map_key(remote_holders, pid),
    do: {:ok, holders}

  def add(%{remote_holders: remote_holders} = holders, pid) do
    cond do
      # A monitor would dial the pid's node, and a remote caller must not be able to make this
      # node dial others.
      node(pid) not in Node.list(:connected) ->
        {:error, {:noconnection, node(pid)}}

      map_size(remote_holders) >= @max_remote_holders ->
        {:error, {:too_many_guests, @max_remote_holders}}

      true ->
        {:ok, %{holders | remote_holders: Map.put(remote_holders, pid, Monitor.start(pid))}}
    end
  end

  @doc "Adds local processes."
  @spec add_local(struct, [pid]) :: struct
  def add_local(holders, pids), do: %{holders | unwatched: pids ++ holders.unwatched}

  @doc "Starts monitoring the processes of all requests submitted to the core."
  @spec watch(struct) :: struct
  def watch(%{unwatched: []} = holders), do: holders

  def watch(holders) do
    Watcher.watch(holders.watcher, holders.tables, holders.unwatched)
    %{holders | unwatched: []}
  end

  @doc "Returns whether a process is alive."
  @spec alive?(struct, pid) :: boolean
  def alive?(_holders, pid) when node(pid) == node(), do: Process.alive?(pid)
  def alive?(holders, pid), do: is_map_key(holders.remote_holders, pid)

  @doc "Removes an exited process."
  @spec handle_down(struct, pid) :: struct
  def handle_down(holders, pid),
    do: %{holders | remote_holders: Map.delete(holders.remote_holders, pid)}
end
