defmodule Tiebeam.Registry.Mutex do
  @moduledoc false
  # Locks that need no voters, and exclude only callers on responsive BEAM members. A caller locks
  # the key in the process of this name on each member, in the order of the node names, so callers
  # cannot deadlock on one key. Waiters are queued, whereas `:global.trans/2` sleeps for seconds
  # under contention. Each is a blocked process, which bounds the queues.

  use GenServer

  alias Tiebeam.Table
  alias Tiebeam.Raft.TimedCall
  alias Tiebeam.Server.{Calls, Monitor}

  # How often a caller checks that the member it waits for is responsive, in milliseconds.
  @check_interval 250

  @spec start_link(name :: atom) :: GenServer.on_start()
  def start_link(name) do
    # The predecessor exits a moment after its parent.
    monitor = Process.monitor(name)
    receive do: ({:DOWN, ^monitor, :process, _name, _reason} -> :ok)

    GenServer.start_link(__MODULE__, self(),
      name: name,
      spawn_opt: [message_queue_data: :off_heap]
    )
  end

  @doc "Returns the name of the process that belongs to a registry or a cluster server."
  @spec name(atom) :: atom
  def name(parent), do: :"#{parent}.Mutex"

  @doc "Runs `fun` in the caller while it holds the lock."
  @spec with_lock(Tiebeam.name(), name :: atom, key :: term, (-> result)) :: result
        when result: term
  def with_lock(cluster, name, key, fun),
    do: run(cluster, [node() | peers(cluster)], name, key, fun)

  @doc "Like `with_lock/4`, but only on this node, and reentrant."
  @spec with_local_lock(name :: atom, key :: term, (-> result)) :: result when result: term
  def with_local_lock(name, key, fun) do
    marker = {__MODULE__, name, key}

    if Process.put(marker, true) do
      fun.()
    else
      try do
        run(nil, [node()], name, key, fun)
      after
        Process.delete(marker)
      end
    end
  end

  defp run(cluster, nodes, name, key, fun) do
    lock_id = make_ref()

    # A member that lacks the process, disconnects or becomes suspect is skipped.
    for node <- Enum.sort(nodes), do: lock(cluster, {name, node}, {:lock, key, lock_id})

    try do
      fun.()
    after
      for node <- nodes, do: :erlang.send({name, node}, {:unlock, key, lock_id}, [:noconnect])
    end
  end

  defp lock(_cluster, {name, node}, request) when node == node(),
    do: Table.if_running(:ok, fn -> GenServer.call(name, request, :infinity) end)

  defp lock(cluster, {_name, node} = server, request),
    do: TimedCall.run(server, request, @check_interval, fn -> check(cluster, node) end)

  defp check(cluster, node) do
    if node in peers(cluster),
      do: {:wait, @check_interval, fn -> check(cluster, node) end},
      else: {:give_up, :unresponsive}
  end

  defp peers(cluster) do
    connected = Node.list(:connected)

    for %{kind: :beam, status: :alive, node: node} <-
          Table.if_running([], fn -> Table.Members.list(cluster) end),
        node in connected,
        do: node
  end

  # `locks` maps each held key to `{lock_id, monitor, waiters}`, and `keys` a monitor to its key.
  @impl true
  def init(parent) do
    # A link is not enough, because a `:normal` exit does not propagate.
    :erlang.monitor(:process, parent, tag: :parent_down)
    {:ok, %{locks: %{}, keys: %{}}}
  end

  @impl true
  def handle_call({:lock, key, lock_id}, from, state) when is_map_key(state.locks, key),
    do: {:noreply, update_waiters(state, key, &:queue.in({from, lock_id}, &1))}

  def handle_call({:lock, key, lock_id}, from, state),
    do: {:noreply, grant(state, key, {from, lock_id}, :queue.new())}

  @impl true
  def handle_info({:DOWN, monitor, :process, _pid, _reason}, state)
      when is_map_key(state.keys, monitor),
      do: {:noreply, release(state, state.keys[monitor])}

  def handle_info({:unlock, key, lock_id}, state) when is_map_key(state.locks, key) do
    if elem(state.locks[key], 0) == lock_id,
      do: {:noreply, release(state, key)},
      else: {:noreply, update_waiters(state, key, &cancel(&1, lock_id))}
  end

  def handle_info({:parent_down, _monitor, :process, _pid, _reason}, state),
    do: {:stop, :normal, state}

  def handle_info(_message, state), do: {:noreply, state}

  defp cancel(waiters, lock_id), do: :queue.delete_with(&match?({_from, ^lock_id}, &1), waiters)

  defp update_waiters(state, key, fun),
    do: update_in(state.locks[key], &put_elem(&1, 2, fun.(elem(&1, 2))))

  defp release(state, key) do
    {{_lock_id, monitor, waiters}, locks} = Map.pop!(state.locks, key)
    Monitor.stop(monitor)
    state = %{locks: locks, keys: Map.delete(state.keys, monitor)}

    case :queue.out(waiters) do
      {{:value, next}, waiters} -> grant(state, key, next, waiters)
      {:empty, _waiters} -> state
    end
  end

  defp grant(state, key, {{pid, _tag} = from, lock_id}, waiters) do
    monitor = Monitor.start(pid)
    Calls.send_reply(from, :ok)
    locks = Map.put(state.locks, key, {lock_id, monitor, waiters})
    %{locks: locks, keys: Map.put(state.keys, monitor, key)}
  end
end
