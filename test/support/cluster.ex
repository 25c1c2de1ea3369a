defmodule Support.Cluster do
  @moduledoc """
  Starts a full mesh of real nodes of all kinds, each with OTP's own settings
  (`prevent_overlapping_partitions` is on), and records the events of its members.

  A node is a map with at least `:node`, `:kind` (`:beam` with the package, `:plain` without it,
  `:rust`), `:os_pid` and `:listener`.
  """
  import Support.Eventually

  alias Support.{Beam, BeamMember, Listener, Net, NodeObserver, RustMember}
  alias Tiebeam.Member

  @doc """
  Starts nodes of `kinds` and waits until each lists all others and is connected to them.

  Options: `:profile` (default `:fast`), and `:locations`: for each node a result of `location/1`.
  """
  def start(kinds, opts \\ []) do
    profile = opts[:profile] || :fast
    locations = opts[:locations] || List.duplicate(location(), length(kinds))

    nodes =
      for {kind, location} <- Enum.zip(kinds, locations), reduce: [] do
        started ->
          started ++
            [start_node(kind, location, Enum.map(Enum.take(started, 1), & &1.node), profile)]
      end

    await_mesh(nodes)

    for %{kind: kind} = node when kind != :plain <- nodes,
        do: Listener.listen(node.listener, node.node)

    # Recheck the mesh after the listeners connect, so that tests start without a fault.
    await_mesh(nodes)
    nodes
  end

  @doc "Returns a node location: its host, a wrapper command to run there, and a local listener."
  def location(host \\ "127.0.0.1", wrapper \\ nil, listener \\ nil) do
    %{
      host: host,
      wrapper: wrapper,
      listener: listener || Listener.start_node(Net.name("l", host), wrapper: wrapper)
    }
  end

  defp start_node(:beam, location, join, profile) do
    node = Net.name("b", location.host)
    peer = BeamMember.start(node, join: join, profile: profile, wrapper: location.wrapper)

    Map.merge(peer, %{
      kind: :beam,
      os_pid: Beam.os_pid(peer),
      listener: location.listener,
      observer: observer(peer)
    })
  end

  defp start_node(:plain, location, join, _profile) do
    peer = Beam.start_peer(Net.name("p", location.host), wrapper: location.wrapper)
    observer = observer(peer)
    for node <- join, do: eventually(fn -> Beam.on(peer, Node, :connect, [node]) end)

    Map.merge(peer, %{
      kind: :plain,
      os_pid: Beam.os_pid(peer),
      listener: location.listener,
      observer: observer
    })
  end

  defp start_node(:rust, location, join, profile) do
    node = Net.name("r", location.host)

    member =
      RustMember.start(node,
        join: join,
        wrapper: location.wrapper,
        args: ["--profile", "#{profile}"]
      )

    Map.merge(member, %{
      os_pid: "#{Support.OsProcess.os_pid(member.process)}",
      listener: location.listener
    })
  end

  defp observer(peer), do: Beam.on(peer, NodeObserver, :start, [])

  @doc "Returns the members among `nodes`: those that run Tiebeam."
  def members(nodes), do: Enum.reject(nodes, &(&1.kind == :plain))

  @doc "Returns a member's membership view."
  def view(%{kind: :beam} = node), do: BeamMember.members(node)

  def view(%{kind: :rust} = node),
    do: Listener.call(node.listener, {:tiebeam, node.node}, :members)

  @doc "Returns `nodes()` of a node."
  def connected(%{kind: :rust} = node),
    do: Beam.on(node.listener, :rpc, :call, [node.node, :erlang, :nodes, []])

  def connected(node), do: Beam.on(node, Node, :list, [])

  @doc """
  Returns whether each of `nodes` lists exactly these nodes as alive, and is connected to all of
  them.
  """
  def full_mesh?(nodes) do
    names = names(nodes)

    Enum.all?(members(nodes), &(alive(&1) == names)) and
      Enum.all?(nodes, &(Enum.sort([&1.node | connected(&1)]) == names))
  end

  @doc "Waits until `full_mesh?/1` holds."
  def await_mesh(nodes, timeout \\ 120_000) do
    eventually(fn -> full_mesh?(nodes) end, timeout)
  rescue
    error in ExUnit.AssertionError ->
      views =
        for node <- members(nodes),
            do: {node.node, for(m <- view(node), do: {m.node, m.kind, m.status})}

      links = for node <- nodes, do: {node.node, connected(node)}

      reraise %{
                error
                | message:
                    "#{error.message}\n#{inspect([views: views, links: links], pretty: true)}"
              },
              __STACKTRACE__
  end

  def names(nodes), do: nodes |> Enum.map(& &1.node) |> Enum.sort()

  def alive(node), do: for(%Member{status: :alive, node: name} <- view(node), do: name)

  @doc "Returns the current time, for use with `changes/3`."
  def now, do: :os.system_time(:millisecond)

  @doc """
  Returns the changes of `subject` that the member `observer` reported since `since`, as
  `{milliseconds, change}`, counted from `since`.
  """
  def changes(observer, subject, since) do
    for {time, node, {:member, change, %Member{node: name}}} <- history(observer),
        node == observer.node and name == subject.node and time >= since,
        do: {time - since, change}
  end

  @doc """
  Returns all events that the member `observer` reported since `since`, as
  `{milliseconds, event}`.
  """
  def events(observer, since) do
    for {time, node, event} <- history(observer),
        node == observer.node and time >= since,
        do: {time - since, event}
  end

  defp history(node), do: Listener.history(node.listener)

  @doc "Returns which of `nodes` a BEAM node lost since the last call."
  def lost(%{kind: :rust}, _nodes), do: []

  def lost(node, nodes) do
    events = Beam.on(node, NodeObserver, :events, [node.observer])
    Beam.on(node, NodeObserver, :forget, [node.observer])
    for {:nodedown, name} <- events, name in names(nodes), do: name
  end

  @doc """
  Freezes a node's OS process until `thaw/1` or the end of the test, when it must resume to exit.
  """
  def freeze(node), do: ExUnit.Callbacks.start_supervised!({Tiebeam.Test.Pause, node.os_pid})
  def thaw(node), do: ExUnit.Callbacks.stop_supervised!({Tiebeam.Test.Pause, node.os_pid})

  @doc """
  Sends this many megabytes to a process, in messages of `each` megabytes. Runs on a node of the
  mesh.
  """
  def send_megabytes(destination, megabytes, each \\ 64) do
    # On OTP 28, `:binary.copy/2` does not yield, and would block a scheduler for over a second.
    bytes = each * 1024 * 1024
    chunk = <<0::size(bytes)-unit(8)>>
    for _ <- 1..div(megabytes, each), do: send(destination, {:a_large_message, chunk})
    :ok
  end

  @doc "Spins forever without yielding voluntarily. Runs on a mesh node."
  def spin, do: spin()
end
