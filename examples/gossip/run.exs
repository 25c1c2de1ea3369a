# Discovers the Rust node in main.rs without knowing its name or address.

gossip = {Tiebeam.Discovery.Gossip, secret: "secret", multicast_if: {127, 0, 0, 1}}
{:ok, _} = Tiebeam.start_link(name: Found, discovery: [gossip])
:ok = Tiebeam.subscribe(Found)

# The Rust node may already have joined.
await = fn await ->
  case for(%{kind: :rust, status: :alive} = member <- Tiebeam.members(Found), do: member) do
    [member] -> member
    [] -> receive do: ({:tiebeam, Found, _event} -> await.(await))
  end
end

IO.puts("found: #{await.(await).node}")
IO.puts("nodes: #{inspect(Node.list())}")
