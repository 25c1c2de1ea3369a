defmodule Tiebeam.Registry.Exits.Holders do
  @moduledoc false
  # Tracks the processes whose names and memberships this node owns, so that their exits are
  # reported to the core.

  alias Tiebeam.Native
  alias Tiebeam.Registry.Exits.Watcher
  alias Tiebeam.Server.Monitor

  # Maximum number of remote processes, each with a monitor. These are typically a few services on
  # nodes without a registry.
  @max_remote_holders 4096

  # Maximum number of pids per NIF call, which must return within a millisecond.
  @max_batch 1_024

  # `watcher` monitors the local processes that have or had entries. `watched` is the set of those
  # sent to it, and `unwatched` lists those to be sent. `remote_holders` maps remote processes to
  # their monitors.
  @enforce_keys [:watcher, :watched]
  defstruct @enforce_keys ++ [unwatched: [], remote_holders: %{}]

  @spec new() :: struct
  def new, do: %__MODULE__{watcher: Watcher.start_link(), watched: Native.pid_set_new()}

  @doc "Replaces a watcher that has exited."
  @spec restart_watcher(struct) :: struct
  def restart_watcher(holders) do
    watcher = Watcher.start_link()
    Watcher.recover(watcher, holders.watched)
    %{holders | watcher: watcher}
  end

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
    {pids, rest} = Enum.split(holders.unwatched, @max_batch)
    Watcher.watch(holders.watcher, Native.pid_set_insert(holders.watched, pids))
    watch(%{holders | unwatched: rest})
  end

  @doc "Removes the local processes whose exits the watcher has reported."
  @spec handle_exits(struct, [pid]) :: :ok
  def handle_exits(holders, pids), do: Native.pid_set_delete(holders.watched, pids)

  @doc "Returns whether a process is alive."
  @spec alive?(struct, pid) :: boolean
  def alive?(_holders, pid) when node(pid) == node(), do: Process.alive?(pid)
  def alive?(holders, pid), do: is_map_key(holders.remote_holders, pid)

  @doc "Removes an exited remote process."
  @spec handle_down(struct, pid) :: struct
  def handle_down(holders, pid),
    do: %{holders | remote_holders: Map.delete(holders.remote_holders, pid)}
end
