defmodule Tiebeam.Registry.Mutex do
  @moduledoc false
  # Locks that need no voters, and exclude only callers on connected BEAM members. A caller locks
  # the key in the process of this name on each member, in the order of the node names, so callers
  # cannot deadlock on one key. Waiters are queued, whereas `:global.trans/2` sleeps for seconds
  # under contention. Each is a blocked process, which bounds the queues.

  use GenServer

  alias Tiebeam.Server.{Calls, Monitor}
  alias Tiebeam.Table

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
  def with_lock(cluster, name, key, fun), do: run([node() | peers(cluster)], name, key, fun)

  @doc "Like `with_lock/4`, but only on this node."
  @spec with_local_lock(name :: atom, key :: term, (-> result)) :: result when result: term
  def with_local_lock(name, key, fun), do: run([node()], name, key, fun)

  defp run(nodes, name, key, fun) do
    # A member that lacks the process, or disconnects, is skipped.
    held =
      for node <- Enum.sort(nodes),
          do: Table.served(nil, fn -> GenServer.call({name, node}, {:lock, key}, :infinity) end)

    try do
      fun.()
    after
      for {pid, ticket} <- Enum.reverse(held),
          do: :erlang.send(pid, {:unlock, ticket}, [:noconnect])
    end
  end

  defp peers(cluster) do
    connected = Node.list(:connected)

    for %{kind: :beam} = member <- Table.served([], fn -> Table.Members.list(cluster) end),
        member.status in [:alive, :suspect] and member.node in connected,
        do: member.node
  end

  # `holders` maps each holder's monitor to its key, and `waiters` each held key to its queue.
  @impl true
  def init(parent) do
    # A link is not enough, because a `:normal` exit does not propagate.
    :erlang.monitor(:process, parent, tag: :parent_down)
    {:ok, %{holders: %{}, waiters: %{}}}
  end

  @impl true
  def handle_call({:lock, key}, from, state) do
    case state.waiters do
      %{^key => queue} -> {:noreply, put_in(state.waiters[key], :queue.in(from, queue))}
      %{} -> {:noreply, grant(state, key, from, :queue.new())}
    end
  end

  @impl true
  def handle_info({:DOWN, monitor, :process, _pid, _reason}, state)
      when is_map_key(state.holders, monitor),
      do: {:noreply, release(state, monitor)}

  def handle_info({:unlock, monitor}, state) when is_map_key(state.holders, monitor) do
    # Flushing would scan a long mailbox.
    if is_reference(monitor), do: Process.demonitor(monitor), else: Monitor.stop(monitor)
    {:noreply, release(state, monitor)}
  end

  def handle_info({:parent_down, _monitor, :process, _pid, _reason}, state),
    do: {:stop, :normal, state}

  def handle_info(_message, state), do: {:noreply, state}

  defp release(state, monitor) do
    {key, state} = pop_in(state.holders[monitor])

    case :queue.out(state.waiters[key]) do
      {{:value, from}, queue} -> grant(state, key, from, queue)
      {:empty, _queue} -> %{state | waiters: Map.delete(state.waiters, key)}
    end
  end

  defp grant(state, key, {pid, _tag} = from, queue) do
    monitor = Monitor.start(pid)
    Calls.send_reply(from, {self(), monitor})
    %{holders: Map.put(state.holders, monitor, key), waiters: Map.put(state.waiters, key, queue)}
  end
end
