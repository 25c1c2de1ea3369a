# Subscribes to membership events, and makes the Rust nodes in main.rs produce them.

[a, b] = [:"a@127.0.0.1", :"b@127.0.0.1"]

{:ok, _} = Tiebeam.start_link(name: Watch)
:ok = Tiebeam.subscribe(Watch)

defmodule Next do
  # Prints a node's next event. Skips transient suspicions, which can occur under load.
  def change(node) do
    receive do
      {:tiebeam, Watch, {:member, change, %{node: ^node} = member}}
      when change not in [:suspect, :recovered] ->
        IO.puts(
          "#{change} #{node}: #{member.kind}, #{member.status}, metadata #{inspect(member.metadata)}"
        )
    end
  end
end

# Connected nodes with the same cluster ID join automatically.
for node <- [a, b] do
  true = Node.connect(node)
  Next.change(node)
end

send({:watched, a}, {:say, "busy"})
Next.change(a)

send({:watched, a}, :leave)
Next.change(a)

# A crashed node sends no notification, so its peers detect the failure.
send({:watched, b}, :crash)
Next.change(b)

here = for %{status: :alive, node: node} <- Tiebeam.members(Watch), do: node
IO.puts("still alive: #{inspect(here)}")
