defmodule Tiebeam.Net.Fanout do
  @moduledoc false
  # Sends a message to many processes, with one copy for all those on the same Rust node. That
  # node's `router/fanout.rs` has the protocol. The BEAM gets a copy for each process, because
  # the sender's later messages would overtake a relay there.

  alias Tiebeam.Table

  @name :"$tiebeam_fanout"

  @typedoc "The peers that were probed on their current connection, and whether each has replied."
  @type peers :: %{node => boolean}

  @doc "Sends a message to each process, in order with the caller's other messages."
  @spec send_each(Tiebeam.name(), [pid], message :: term) :: :ok
  def send_each(cluster, pids, message) do
    nodes = Table.read(cluster, fn -> :ets.lookup_element(cluster, :fanout_nodes, 2) end)
    {shared, direct} = Enum.split_with(pids, &is_map_key(nodes, node(&1)))
    Enum.each(direct, &send(&1, message))

    Enum.each(Enum.group_by(shared, &node/1), fn
      {_node, [pid]} -> send(pid, message)
      {node, pids} -> send({@name, node}, {pids, message})
    end)
  end

  @doc "Returns the destination of `:probe`. A node with fan-out replies `{:fans_out, node}`."
  @spec address(node) :: {atom, node}
  def address(node), do: {@name, node}

  @doc "Stores the peers that have replied, for `send_each/3`."
  @spec store(peers, Tiebeam.name()) :: peers
  def store(peers, cluster) do
    :ets.insert(cluster, {:fanout_nodes, Map.filter(peers, &elem(&1, 1))})
    peers
  end
end
