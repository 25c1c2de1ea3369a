# Writes to the three nodes in main.rs, and kills the leader. The package is not needed, because
# any node can call a member.

nodes = for letter <- ~w(a b c), do: :"#{letter}@127.0.0.1"
for node <- nodes, do: true = Node.connect(node)

defmodule Wait do
  def until(fun), do: fun.() || (Process.sleep(10) && until(fun))
end

defmodule Store do
  # After `:unknown` the write may have been applied, but repeating it is harmless here. After
  # `:no_quorum`, or during bootstrap, nothing was written.
  def put(node, key, value) do
    case GenServer.call({:tiebeam, node}, {:kv, :put, key, value}, 30_000) do
      {:ok, revision} -> revision
      {:error, reason} when reason in [:unknown, :no_quorum] -> put(node, key, value)
      {:error, {:not_founded, _missing}} -> put(node, key, value)
    end
  end

  # Reads are linearizable: they reflect every acknowledged write, on any node.
  def get(node, key) do
    case GenServer.call({:tiebeam, node}, {:kv, :get, key}, 30_000) do
      {:ok, value, _revision} -> value
      :not_found -> nil
      {:error, reason} when reason in [:unknown, :no_quorum] -> get(node, key)
      {:error, {:not_founded, _missing}} -> get(node, key)
    end
  end

  def leader(node) do
    Wait.until(fn ->
      with {:ok, leader, _term} <- GenServer.call({:tiebeam, node}, :leader),
           do: leader,
           else: (:none -> nil)
    end)
  end
end

# Any node accepts a write, and acknowledges it once a quorum has it.
write = fn node, key, value ->
  IO.puts("wrote:   #{key} = #{value}, revision #{Store.put(node, key, value)}")
end

write.(:"a@127.0.0.1", "user:1", "Alice")
write.(:"b@127.0.0.1", "user:2", "Bob")
IO.puts("read:    #{inspect(for node <- nodes, do: Store.get(node, "user:1"))}")

leader = Store.leader(hd(nodes))
Node.monitor(leader, true)
send({:crash, leader}, :now)
receive do: ({:nodedown, ^leader} -> IO.puts("killed:  #{leader}, the leader"))

# The remaining two elect a new leader, and keep every acknowledged write.
survivors = nodes -- [leader]
IO.puts("read:    #{inspect(for node <- survivors, do: Store.get(node, "user:2"))}")
write.(hd(survivors), "user:2", "Carol")
IO.puts("read:    #{inspect(for node <- survivors, do: Store.get(node, "user:2"))}")
IO.puts("leader:  #{Store.leader(hd(survivors))}")
