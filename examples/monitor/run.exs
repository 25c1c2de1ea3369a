# Subscribes to membership events, and makes the Rust nodes in main.rs produce them.

[a, b] = [:"a@127.0.0.1", :"b@127.0.0.1"]

{:ok, _} = Tiebeam.start_link(name: App)
:ok = Tiebeam.subscribe(App)

# Prints a node's next event. Skips transient suspicions, which can occur under load.
print_event = fn node ->
  receive do
    {:tiebeam, App, {:member, change, %{node: ^node} = member}}
    when change not in [:suspect, :recovered] ->
      metadata = inspect(member.metadata)
      IO.puts("#{change} #{node}: #{member.kind}, #{member.status}, metadata #{metadata}")
  end
end

signal = fn node, name ->
  {_, 0} = System.shell("kill -#{name} #{:erpc.call(node, :monitor, :os_pid, [])}")
end

# One connection is enough to join, and to discover the other members.
true = Node.connect(a)
Enum.each([a, b], print_event)

:erpc.call(a, :monitor, :set_metadata, ["busy"])
print_event.(a)

signal.(a, "TERM")
print_event.(a)

# A killed node sends no notification, so its peers detect the failure.
signal.(b, "KILL")
print_event.(b)

alive = for %{status: :alive, node: node} <- Tiebeam.members(App), do: node
IO.puts("still alive: #{inspect(alive)}")
