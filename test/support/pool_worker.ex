defmodule Support.PoolWorker do
  @moduledoc "A pool worker that replies with `{node, request}`, like the Rust fixture."
  use GenServer

  def start_link(argument), do: GenServer.start_link(__MODULE__, argument)

  @impl true
  def init(argument), do: {:ok, argument}

  @impl true
  def handle_call(request, _from, state), do: {:reply, {node(), request}, state}
end
