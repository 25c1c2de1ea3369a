defmodule Tiebeam.Descendants.PollTimer do
  @moduledoc false
  # A timer for high-priority processes that poll. Its messages pass through this process, at
  # normal priority, so that thousands of pollers cannot starve the processes that they wait for.
  # It is started on demand.

  use GenServer

  alias Tiebeam.Descendants
  alias Tiebeam.Descendants.{Scanner, SharedServer}

  @doc "Sends a message to the caller, after `delay` milliseconds and a turn in the run queue."
  @spec start(message :: term, delay :: non_neg_integer) :: reference
  def start(message, delay),
    do: Process.send_after(SharedServer.ensure_started(__MODULE__), {self(), message}, delay)

  @impl true
  def init([]) do
    Scanner.exempt()
    Descendants.leave_application()
    Process.flag(:priority, :normal)
    {:ok, nil}
  end

  @impl true
  def handle_info(timeout, nil) do
    with {pid, message} when is_pid(pid) <- timeout, do: send(pid, message)
    {:noreply, nil}
  end
end
