defmodule Tiebeam.RustService.Relay do
  @moduledoc false
  # Monitors a remote instance for one long call or stream, and sends its demand and cancellation.
  # A busy connection suspends whoever signals over it, which would defeat the caller's timeout.

  @doc "Starts a relay. It takes `{:signal, message}`, and exits on `:done` or with the caller."
  @spec start(pid, reference) :: pid
  def start(dispatcher, alias) do
    caller = self()

    spawn(fn ->
      # A monitor would try to reconnect.
      if node(dispatcher) in Node.list(:connected) do
        Enum.each([caller, dispatcher], &Process.monitor/1)
        loop(dispatcher, alias)
      else
        send(alias, {alias, :failed, {:down, :noconnection}})
      end
    end)
  end

  defp loop(dispatcher, alias) do
    receive do
      {:signal, message} ->
        Process.send(dispatcher, message, [:noconnect])
        loop(dispatcher, alias)

      {:DOWN, _monitor, :process, ^dispatcher, reason} ->
        send(alias, {alias, :failed, {:down, reason}})

      _done_or_caller_down ->
        :ok
    end
  end
end
