defmodule Tiebeam.Descendants.SharedServer do
  @moduledoc false
  # Starts the servers that all clusters of a VM share, on demand and without a supervisor.

  @doc "Returns the server that is named after its module, and starts it if necessary."
  @spec ensure_started(module) :: pid
  def ensure_started(module) do
    with nil <- Process.whereis(module) do
      options = [
        name: module,
        hibernate_after: 1_000,
        # It must register before thousands of other callers have each started one too.
        spawn_opt: [priority: :high, message_queue_data: :off_heap]
      ]

      case GenServer.start(module, [], options) do
        {:ok, pid} -> pid
        {:error, {:already_started, pid}} -> pid
      end
    end
  end
end
