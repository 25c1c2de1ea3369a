defmodule Tiebeam.DynamicSupervisor.Replica do
  @moduledoc false
  # The children of a supervisor without voters, on one node. Each node that starts the supervisor has such a process, and tells the others
  # what it changes. The functions are those of `Tiebeam.DynamicSupervisor.Store`; only partitions of this node call those that write.
  #
  # | between replicas, the members of the group `{:tiebeam, :replica, name}` | |
  # |---|---|
  # | `{:merge, partition, entries, {pid, reference} or nil}` | entries of `Tiebeam.DynamicSupervisor.Versions`; `pid` gets `{reference, :merged}` |
  # | `{:digests, pid, digests}` | asks for the partitions whose digests differ |
  #
  # Two replicas compare their digests when they learn of each other, which is also after a split, and at intervals.

  use GenServer

  alias Tiebeam.DynamicSupervisor.{Child, Report, Store, Versions}
  alias Tiebeam.{Courier, Group, Native, Registry, Table}
  alias Tiebeam.Placement.Policy
  alias Tiebeam.Server.Calls

  # The pause before the cluster is looked for again, or a busy link is tried again, in milliseconds.
  @retry 100

  # The time between two checks, in milliseconds: the children are compared with those of another node, and each must have its name. That
  # only limits the harm of a lost message, and of a cluster that was restarted on this node.
  @check 5_000

  # How long a change waits until another node has it, in milliseconds. Without an answer it is on its way, or the next check brings it.
  @wait 1_000

  # How long a handoff waits until all other nodes have the states, in milliseconds.
  @handoff 2_500

  # How long another node may take to tell its children, in milliseconds.
  @timeout 5_000

  # The most children. Each node keeps all of them, and each has a name in `Tiebeam.Registry`.
  @max_children 1_000_000

  # The most bytes of a specification, like those of a value in `Tiebeam.KV`.
  @max_bytes 120 * 1024

  # `owners` has the process of each partition that this node owns, which is told of changes by other nodes.
  @enforce_keys [:cluster, :name]
  defstruct @enforce_keys ++
              [versions: %Versions{}, peers: [], owners: %{}, monitor: nil, untold: %{}]

  @spec start_link({Tiebeam.name(), Registry.name()}) :: GenServer.on_start()
  def start_link({cluster, name}),
    do: GenServer.start_link(__MODULE__, %__MODULE__{cluster: cluster, name: name})

  # ---- what partitions ask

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

  @doc "Removes a child that does not run on this node any more, unless another node still runs it after a split: see `keep/2`."
  @spec give_up(Store.place(), Registry.name()) :: :ok | {:error, :unknown}
  def give_up({_cluster, _name, partition} = place, id),
    do: write(place, &{:ok, Versions.change(&1, partition, id, fn _value -> nil end)})

  @doc "Takes back that a child was given up on another node, because it runs here. Returns `false` if the child has ended for good."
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

    # Without an answer it is not known to have ended.
    kept != false
  end

  @doc "Returns the children of a partition and their states. The caller is told of the next change."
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

    # The next owner may be any of the others. A process for each of them waits for its link, and so sends as much as that takes. What is
    # left at the deadline still follows, but may come too late.
    carriers =
      for {peer, messages} <- Enum.group_by(messages, &elem(&1, 0)),
          do: {node(peer), spawn(fn -> Enum.each(messages, &carry/1) end)}

    missing = await(reference, length(messages), deadline)
    busy = for {node, carrier} <- carriers, missing > 0, Process.alive?(carrier), do: node
    if busy == [], do: :ok, else: {:error, {:unreached, busy}}
  end

  # Two copies of a child may both hand off a state. The older one must be left, whether it is
  # stored already or on its way, so a state's age is the step of its version.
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

  @doc "Removes these states, unless another one has taken their place."
  @spec drop_states(Store.place(), Store.states()) :: :ok | {:error, :unknown}
  def drop_states({_cluster, _name, partition} = place, states) do
    clear = fn {child, _arguments} -> {Map.delete(child, :age), nil} end

    write(place, fn versions ->
      stored = versions |> Versions.children(partition) |> states()
      ids = for {id, state} <- states, stored[id] === state, do: id
      {:ok, Enum.flat_map(ids, &Versions.change(versions, partition, &1, clear))}
    end)
  end

  # ---- what callers on any node ask

  @doc "Returns the children of all partitions, or `nil` if no node runs a supervisor of this name without voters, as far as this one knows."
  @spec all(Tiebeam.name(), Registry.name()) :: [Child.t()] | nil
  def all(cluster, name) do
    cluster
    |> Group.members(group(name))
    |> Enum.sort_by(&(node(&1) != node()))
    |> Enum.find_value(fn replica ->
      case Courier.call([replica], :all, @timeout) do
        [{^replica, {:ok, children}}] -> children
        # Another node may answer.
        _failed -> nil
      end
    end)
    |> then(&(&1 && read(&1)))
  end

  # A later release may describe children in another way. This one leaves them alone.
  defp read(entries) do
    for {_id, {born, _turn, _node}, {child, _state}} <- entries,
        {:ok, child} <- [Child.parse(child)],
        do: %{child | born: born}
  end

  # ---- requests to the replica of this node

  # Makes a change, and waits until another node has it, if there is one. So the child survives this node.
  defp write({cluster, name, partition} = place, change) do
    ask(fn ->
      reference = make_ref()
      {answer, messages} = make(place, reference, change)
      unsent = spread(messages, reference, min(length(messages), 1), now() + @wait)
      # The replica tries again until the link has room.
      for {peer, _message} <- unsent, do: send(local(cluster, name), {:tell, peer, [partition]})
      answer
    end)
  end

  # The tables name the replica, and the cluster may have ended on this node, and they with it. Partitions ask again, as with a `Store`.
  defp ask(request), do: Table.served({:error, :unknown}, request)

  # Makes a change on this node. Returns the answer, and a message for each of the others.
  defp make({cluster, name, partition}, reference, change) do
    {answer, entries, peers} =
      GenServer.call(local(cluster, name), {:write, partition, change}, :infinity)

    {answer, for(peer <- peers, do: {peer, {:merge, partition, entries, {self(), reference}}})}
  end

  # Sends messages to other replicas, and waits until `count` of them have arrived. Those for a busy link are tried again after a pause: a
  # large state makes it busy for a moment, and a frozen node until net ticks end the connection. Returns those that were not sent.
  defp spread(messages, reference, count, deadline) do
    busy = Enum.reject(messages, fn {peer, message} -> sent?(peer, message) end)

    missing =
      await(reference, count, if(busy == [], do: deadline, else: min(now() + @retry, deadline)))

    if missing > 0 and now() < deadline,
      do: spread(busy, reference, missing, deadline),
      else: busy
  end

  # Returns how many answers are missing. The ring drops those that come later.
  defp await(_reference, 0, _until), do: 0

  defp await(reference, count, until) do
    receive do
      {^reference, :merged} -> await(reference, count - 1, until)
    after
      max(until - now(), 0) -> count
    end
  end

  # Nobody waits for a link: the partitions wait for this process, and the cluster for them.
  defp sent?(pid, message), do: :erlang.send(pid, message, [:noconnect, :nosuspend]) != :nosuspend

  # The tables may have been made anew a moment ago.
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

  # Begins to be told of changes of the group, and tells the others of this process.
  defp enrol(%{cluster: cluster, name: name} = state) do
    :ok = Table.Managers.put_new(cluster, :replica, name, {self(), %Policy{}})
    monitor = Process.monitor(Table.process(cluster))
    # A node that has left has nobody to tell, until its next server runs.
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

  # Compares the children with those of replicas that are new to this one.
  defp meet(%{cluster: cluster, name: name} = state) do
    peers = Group.members(cluster, group(name)) -- [self()]
    compare(state, peers -- state.peers)
    %{state | peers: peers}
  rescue
    # There is no server.
    ArgumentError -> state
  end

  defp compare(_state, []), do: :ok

  defp compare(state, peers) do
    digests = Versions.digests(state.versions)
    for peer <- peers, do: sent?(peer, {:digests, self(), digests})
    :ok
  end

  # Tells another replica the children of some partitions. These may be more than the link takes at once, and then the rest follows:
  # `untold` has the partitions that wait for a link, by peer. A state from before an upgrade may lack it.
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

  # Nobody needs the states that are on the way.
  def handle_call(:all, from, state) do
    children =
      for {id, version, {child, _state}} <- Versions.all(state.versions),
          do: {id, version, {child, nil}}

    Calls.send_reply(from, children)
    {:noreply, state}
  end

  @impl true
  def handle_info({:merge, partition, entries, from}, state) when is_list(entries) do
    # A later release may send others.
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

  # The owner is told once, and then reads the children again.
  defp tell_owner(state, partition, true) when is_map_key(state.owners, partition) do
    {owner, owners} = Map.pop!(state.owners, partition)
    send(owner, :children_changed)
    %{state | owners: owners}
  end

  defp tell_owner(state, _partition, _changed?), do: state
end
