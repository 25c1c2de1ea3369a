defmodule Tiebeam.Server.Monitor do
  @moduledoc false
  # Non-blocking monitors for the server. Creating or removing a remote monitor blocks while the
  # connection is busy, for a minute if the peer is frozen, so a proxy process monitors each
  # remote process. The proxy's pid identifies the monitor, and replaces the reference in the
  # `:DOWN` message.

  @type t :: reference | pid

  @doc "Monitors a process, like `Process.monitor/1`."
  @spec start(pid | {name :: atom, node}) :: t
  def start(pid) when is_pid(pid) and node(pid) == node(), do: Process.monitor(pid)
  def start(process), do: spawn(__MODULE__, :run, [self(), process])

  @doc "Removes a monitor after `time` milliseconds. It can still fire until then."
  @spec stop_after(pid, non_neg_integer) :: reference
  def stop_after(monitor, time), do: Process.send_after(monitor, :stop, time)

  @doc false
  def run(server, process), do: wait(server, Process.monitor(server), Process.monitor(process))

  # The VM kills a process that waits in code that was replaced twice. A hibernating process wakes
  # in the current code.
  @spec wait(pid, reference, reference) :: no_return
  defp wait(server, server_monitor, monitor),
    do: :erlang.hibernate(__MODULE__, :serve, [server, server_monitor, monitor])

  @doc false
  def serve(server, server_monitor, monitor) do
    receive do
      {:DOWN, ^monitor, :process, object, reason} ->
        send(server, {:DOWN, self(), :process, object, reason})

      {:DOWN, ^server_monitor, :process, _server, _reason} ->
        :ok

      :stop ->
        :ok

      _other ->
        wait(server, server_monitor, monitor)
    end
  end

  @doc "Removes a monitor, whose message may still arrive."
  @spec stop(t) :: true
  def stop(monitor) when is_pid(monitor), do: Process.exit(monitor, :kill)
  def stop(monitor), do: Process.demonitor(monitor)
end
