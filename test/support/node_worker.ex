defmodule Support.NodeWorker do
  @moduledoc "A worker that returns the node on which it runs."
  use GenServer

  def start_link(_), do: GenServer.start_link(__MODULE__, nil)

  @impl true
  def init(nil), do: {:ok, nil}

  @impl true
  def handle_call(:node, _from, nil), do: {:reply, node(), nil}
end
