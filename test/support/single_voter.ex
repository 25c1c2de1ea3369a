defmodule Support.SingleVoter do
  @moduledoc "A cluster whose only voter is the test node."

  @doc "Starts the cluster, and waits until the node is the leader."
  def start(cluster) do
    ExUnit.Callbacks.start_supervised!({Tiebeam, name: cluster, voters: [node()]})
    Support.Eventually.eventually(fn -> Tiebeam.Leader.leader?(cluster) end)
    :ok
  end
end
