defmodule Tiebeam.DynamicSupervisor.Replica do
  @moduledoc false
  # One node's replica of the children of a supervisor without voters. Every node that starts the
  # supervisor runs one, and broadcasts its changes. Implements the interface of
  # `Tiebeam.DynamicSupervisor.Store`. Only local partitions write.
  #
  # | message between replicas (the group `{:tiebeam, :replica, name}`) | meaning |
  # |---|---|
  # | `{:merge, partition, entries, {pid, reference} or nil}` | `Tiebeam.DynamicSupervisor.Versions` entries; `pid` receives `{reference, :merged}` |
  # | `{:digests, pid, digests}` | requests the partitions whose digests differ |
  #
  # Replicas compare digests periodically and when they discover each other, including after a
  # netsplit.

  use GenServer

  alias Tiebeam.DynamicSupervisor.{Child, Report, Store, Versions}
  alias Tiebeam.{Courier, Group, Native, Registry, Table}
  alias Tiebeam.Placement.Policy
  alias Tiebeam.Server.Calls

  # Retry delay while the cluster is down or a connection is busy, in milliseconds.
  @retry 100

  # Anti-entropy interval, in milliseconds. Each round syncs with one peer and checks that all
  # children are registered. It is only a safety net for lost messages and local cluster restarts.
  @check 5_000

  # How long a write waits for a peer's acknowledgement, in milliseconds. After that it is either
  # in flight or repaired by anti-entropy.
  @wait 1_000

  # How long a handoff waits for all peers to acknowledge the states, in milliseconds.
  @handoff 2_500

  # Timeout for listing another node's children, in milliseconds.
  @timeout 5_000

  # Maximum number of children. Every node stores all of them, and each uses a `Tiebeam.Registry`
  # name.
  @max_children 1_000_000

  # Maximum specification size, in bytes. Matches the value limit of `Tiebeam.KV`.
  @max_bytes 120 * 1024

  # `owners` maps each local partition to its process, which is notified of remote changes.
  @enforce_keys [:cluster, :name]
  defstruct @enforce_keys ++
              [versions: %Versions{}, peers: [], owners: %{}, monitor: nil, untold: %{}]

  @spec start_link({Tiebeam.name(), Registry.name()}) :: GenServer.on_start()
  def start_link({cluster, name}),
    do: GenServer.start_link(__MODULE__, %__MODULE__{cluster: cluster, name: name})

  # ---- API for partitions

  @spec put(Store.place(), Child.t()) :: {:ok, Child.t()} | {:error, term}
  def put({_cluster, _name, partition} = place, %{id: id} = child) do
    value = {Child.describe(child), nil}
    bytes = :erlang.external_size(value)

    write(place, fn versions ->
      cond do
        bytes > @max_bytes ->
          {{:error, {:too_long, :value, bytes, @max_bytes}}, []}

        versions.size >= @max_children ->
          {{:error, {:full, :store}}, []}

        true ->
          {_id, {born, _turn, _node}, _value} =
            entry = Versions.begin(versions, partition, id, value, System.os_time(:millisecond))

          {{:ok, %{child | born: born}}, [entry]}
      end
    end)
  end

  @spec update(Store.place(), Child.t()) :: :ok | {:error, :unknown}
  def update({_cluster, _name, partition} = place, child) do
    change =
      &with({stored, state} <- &1, do: {Map.put(stored, :failed_on, child.failed_on), state})

    write(place, &{:ok, Versions.change(&1, partition, child.id, change)})
  end

  @spec delete(Store.place(), Registry.name()) :: :ok | {:error, :unknown}
  def delete({_cluster, _name, partition} = place, id),
    do: write(place, &{:ok, Versions.change(&1, partition, id, fn _value -> nil end, :ended)})

  @doc """
  Removes a child that no longer runs on this node, unless another node still runs it after a
  netsplit. See `keep/2`.
  """
  @spec give_up(Store.place(), Registry.name()) :: :ok | {:error, :unknown}
  def give_up({_cluster, _name, partition} = place, id),
    do: write(place, &{:ok, Versions.change(&1, partition, id, fn _value -> nil end)})

  @doc """
  Restores a child that another node gave up on but that still runs here. Returns `false` if it
  was permanently deleted.
  """
  @spec keep(Store.place(), Child.t()) :: boolean
  def keep({_cluster, _name, partition} = place, %{id: id, born: born} = child) do
    kept =
      write(place, fn versions ->
        case Versions.change(versions, partition, id, fn _value ->
               {Child.describe(child), nil}
             end) do
          [{_id, {^born, _turn, _node}, _value}] = entries -> {true, entries}
          _ -> {false, []}
        end
      end)

    # On error, keep the child: it is not known to be deleted.
    kept != false
  end

  @doc """
  Returns a partition's children and their states. The caller is notified of the next change.
  """
  @spec load(Store.place(), token :: term) ::
          {:ok, [Child.t()], Store.states()} | {:error, :unknown}
  def load({cluster, name, partition}, _token) do
    ask(fn ->
      entries = cluster |> local(name) |> GenServer.call({:children, partition}, :infinity)
      {:ok, read(entries), states(entries)}
    end)
  end

  # A state's age is stored with the specification, where earlier releases ignore it.
  defp states(entries) do
    for {id, _version, {child, arguments}} when is_list(arguments) <- entries, into: %{} do
      {id,
       {arguments,
        with(%{age: age} when age in 0..0xFFFFFFFFFFFF <- child, do: age, else: (_ -> nil))}}
    end
  end

  @spec save_states(Store.place(), Store.states(), pos_integer) ::
          :ok | {:error, :unknown | {:unreached, [node]}}
  def save_states(place, states, timeout \\ @handoff),
    do: ask(fn -> save_until(place, states, now() + timeout) end)

  defp save_until({_cluster, _name, partition} = place, states, deadline) do
    reference = make_ref()

    {outdated, messages} = make(place, reference, &save(&1, partition, states))
    for id <- outdated, do: Report.conflict(place, id)

    # Any peer may be the next owner. One sender process per peer blocks on its connection, and so
    # sends as fast as that allows. Messages unsent at the deadline still follow, but may arrive
    # too late.
    carriers =
      for {peer, messages} <- Enum.group_by(messages, &elem(&1, 0)),
          do: {node(peer), spawn(fn -> Enum.each(messages, &carry/1) end)}

    missing = await(reference, length(messages), deadline)
    busy = for {node, carrier} <- carriers, missing > 0, Process.alive?(carrier), do: node
    if busy == [], do: :ok, else: {:error, {:unreached, busy}}
  end

  # Two copies of a child may both hand off a state. The older must win, whether it is already
  # stored or in flight, so the version is incremented by the state's age.
  defp save(versions, partition, states) do
    stored = versions |> Versions.children(partition) |> states()

    {outdated, saved} =
      Enum.split_with(states, fn {id, {_arguments, age}} ->
        {_arguments, rival} = Map.get(stored, id, {nil, nil})
        Native.child_replaces(rival, age)
      end)

    entries =
      Enum.flat_map(saved, fn {id, {arguments, age}} ->
        update = &with({child, _state} <- &1, do: {Map.put(child, :age, age), arguments})
        Versions.change(versions, partition, id, update, 1 + age)
      end)

    {Enum.map(outdated, &elem(&1, 0)), entries}
  end

  defp carry({peer, message}), do: :erlang.send(peer, message, [:noconnect])

  @doc "Removes these states, unless they have been replaced."
  @spec drop_states(Store.place(), Store.states()) :: :ok | {:error, :unknown}
  def drop_states({_cluster, _name, partition} = place, states) do
    clear = fn {child, _arguments} -> {Map.delete(child, :age), nil} end

    write(place, fn versions ->
      stored = versions |> Versions.children(partition) |> states()
      ids = for {id, state} <- states, stored[id] === state, do: id
      {:ok, Enum.flat_map(ids, &Versions.change(versions, partition, &1, clear))}
    end)
  end

  # ---- API for callers on any node

  @doc """
  Returns the children of all partitions, or `nil` if no known node runs this supervisor without
  voters.
  """
  @spec all(Tiebeam.name(), Registry.name()) :: [Child.t()] | nil
  def all(cluster, name) do
    cluster
    |> Group.members(group(name))
    |> Enum.sort_by(&(node(&1) != node()))
    |> Enum.find_value(fn replica ->
      case Courier.call([replica], :all, @timeout) do
        [{^replica, {:ok, children}}] -> children
        # Try the next replica.
        _failed -> nil
      end
    end)
    |> then(&(&1 && read(&1)))
  end

  # Skips descriptions in the format of a later release.
  defp read(entries) do
    for {_id, {born, _turn, _node}, {child, _state}} <- entries,
        {:ok, child} <- [Child.parse(child)],
        do: %{child | born: born}
  end

  # ---- requests to the local replica

  # Applies a change and waits for one peer, if any, to acknowledge it, so that it survives this
  # node.
  defp write({cluster, name, partition} = place, change) do
    ask(fn ->
      reference = make_ref()
      {answer, messages} = make(place, reference, change)
      unsent = spread(messages, reference, min(length(messages), 1), now() + @wait)
      # The replica retries until the connection has capacity.
      for {peer, _message} <- unsent, do: send(local(cluster, name), {:tell, peer, [partition]})
      answer
    end)
  end

  # The replica is looked up in the cluster's tables, which are gone while the cluster is down.
  # Partitions retry, as with a `Store`.
  defp ask(request), do: Table.served({:error, :unknown}, request)

  # Applies a change locally. Returns the result and a message for each peer.
  defp make({cluster, name, partition}, reference, change) do
    {answer, entries, peers} =
      GenServer.call(local(cluster, name), {:write, partition, change}, :infinity)

    {answer, for(peer <- peers, do: {peer, {:merge, partition, entries, {self(), reference}}})}
  end

  # Sends messages to peers and waits for `count` acknowledgements. Returns the unsent messages.
  # Busy connections are retried after a delay: a large state blocks one briefly, and a frozen
  # node blocks it until the net tick timeout.
  defp spread(messages, reference, count, deadline) do
    busy = Enum.reject(messages, fn {peer, message} -> sent?(peer, message) end)

    missing =
      await(reference, count, if(busy == [], do: deadline, else: min(now() + @retry, deadline)))

    if missing > 0 and now() < deadline,
      do: spread(busy, reference, missing, deadline),
      else: busy
  end

  # Returns the number of missing acknowledgements. The ring drops late ones.
  defp await(_reference, 0, _until), do: 0

  defp await(reference, count, until) do
    receive do
      {^reference, :merged} -> await(reference, count - 1, until)
    after
      max(until - now(), 0) -> count
    end
  end

  # Never block on a connection: partitions wait for this process, and the cluster waits for them.
  defp sent?(pid, message), do: :erlang.send(pid, message, [:noconnect, :nosuspend]) != :nosuspend

  # The tables may have just been recreated.
  defp local(cluster, name) do
    with nil <- Table.Managers.get(cluster, :replica, name) do
      Process.sleep(@retry)
      local(cluster, name)
    else
      {pid, _policy} -> pid
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
  defp group(name), do: {:tiebeam, :replica, name}

  # ---- the process

  @impl true
  def init(state) do
    :timer.send_interval(@check, :check)
    {:ok, enrol(state)}
  end

  # Subscribes to changes in the replica group, and joins it.
  defp enrol(%{cluster: cluster, name: name} = state) do
    :ok = Table.Managers.put_new(cluster, :replica, name, {self(), %Policy{}})
    monitor = Process.monitor(Table.process(cluster))
    # A node that has left has no peers until its server restarts.
    true = Group.join(cluster, group(name), self()) in [:ok, {:error, :left}]
    check_names(state)
    meet(%{state | monitor: monitor})
  rescue
    ArgumentError -> enrol_later(state)
  catch
    :exit, _reason -> enrol_later(state)
  end

  defp enrol_later(state) do
    Process.send_after(self(), :enrol, @retry)
    state
  end

  # Exchanges digests with newly discovered replicas.
  defp meet(%{cluster: cluster, name: name} = state) do
    peers = Group.members(cluster, group(name)) -- [self()]
    compare(state, peers -- state.peers)
    %{state | peers: peers}
  rescue
    # The cluster server is down.
    ArgumentError -> state
  end

  defp compare(_state, []), do: :ok

  defp compare(state, peers) do
    digests = Versions.digests(state.versions)
    for peer <- peers, do: sent?(peer, {:digests, self(), digests})
    :ok
  end

  # Sends the entries of some partitions to a peer. If the connection becomes busy, the remaining
  # partitions are queued in `untold`, by peer. State from before a hot upgrade may lack that
  # field.
  defp tell(state, peer, partitions) do
    case Map.get(state, :untold, %{}) do
      %{^peer => waiting} = untold ->
        %{state | untold: %{untold | peer => Enum.uniq(partitions ++ waiting)}}

      untold ->
        rest =
          Enum.drop_while(partitions, fn partition ->
            sent?(peer, {:merge, partition, Versions.entries(state.versions, partition), nil})
          end)

        if rest != [], do: Process.send_after(self(), {:tell_again, peer}, @retry)
        Map.put(state, :untold, if(rest == [], do: untold, else: Map.put(untold, peer, rest)))
    end
  end

  @impl true
  def handle_call({:write, partition, change}, _from, state) do
    {answer, entries} = change.(state.versions)
    {_changed?, versions} = Versions.merge(state.versions, partition, entries)

    {:reply, {answer, entries, if(entries == [], do: [], else: state.peers)},
     %{state | versions: versions}}
  end

  def handle_call({:children, partition}, {owner, _tag}, state) do
    children = Versions.children(state.versions, partition)
    {:reply, children, %{state | owners: Map.put(state.owners, partition, owner)}}
  end

  # Callers do not need the handed-off states.
  def handle_call(:all, from, state) do
    children =
      for {id, version, {child, _state}} <- Versions.all(state.versions),
          do: {id, version, {child, nil}}

    Calls.send_reply(from, children)
    {:noreply, state}
  end

  @impl true
  def handle_info({:merge, partition, entries, from}, state) when is_list(entries) do
    # A later release may send other kinds of entries.
    entries = for {_id, {_born, _turn, _node}, _value} = entry <- entries, do: entry
    {changed?, versions} = Versions.merge(state.versions, partition, entries)
    with {caller, reference} <- from, do: sent?(caller, {reference, :merged})
    {:noreply, tell_owner(%{state | versions: versions}, partition, changed?)}
  end

  def handle_info({:digests, peer, theirs}, state) when is_map(theirs) do
    ours = Versions.digests(state.versions)

    different =
      for {partition, _digest} <- Map.merge(ours, theirs),
          ours[partition] != theirs[partition],
          do: partition

    {:noreply, tell(state, peer, different)}
  end

  def handle_info({:tell, peer, partitions}, state), do: {:noreply, tell(state, peer, partitions)}

  def handle_info({:tell_again, peer}, state) do
    {partitions, untold} = Map.pop!(state.untold, peer)
    {:noreply, tell(%{state | untold: untold}, peer, partitions)}
  end

  def handle_info(:changed, state), do: {:noreply, meet(state)}

  def handle_info(:check, state) do
    compare(state, Enum.take_random(state.peers, 1))
    check_names(state)
    {:noreply, state}
  end

  def handle_info({:DOWN, monitor, :process, _server, _reason}, %{monitor: monitor} = state),
    do: {:noreply, enrol_later(state)}

  def handle_info(:enrol, state), do: {:noreply, enrol(state)}
  def handle_info(_message, state), do: {:noreply, state}

  defp check_names(state),
    do: for({_partition, owner} <- state.owners, do: send(owner, :check_names))

  # The owner is notified once, and then reloads the children.
  defp tell_owner(state, partition, true) when is_map_key(state.owners, partition) do
    {owner, owners} = Map.pop!(state.owners, partition)
    send(owner, :children_changed)
    %{state | owners: owners}
  end

  defp tell_owner(state, _partition, _changed?), do: state
end
