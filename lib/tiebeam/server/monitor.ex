defmodule Tiebeam.Server.Monitor do
  @moduledoc false
  # Monitors for the server, which must not wait: whoever begins or ends a monitor on another node stands still while the link there is
  # busy, for a minute if that node is frozen. So a process of its own monitors a remote process. Its pid is the monitor, and takes the place
  # of the reference in the `:DOWN` message.

  @type t :: reference | pid

  @doc "Begins to monitor a process, like `Process.monitor/1`."
  @spec start(pid | {name :: atom, node}) :: t
  def start(pid) when is_pid(pid) and node(pid) == node(), do: Process.monitor(pid)
  def start(process), do: spawn(__MODULE__, :run, [self(), process])

  @doc "Ends a monitor after a time in milliseconds. Until then it may still tell something."
  @spec stop_after(pid, non_neg_integer) :: reference
  def stop_after(monitor, time), do: Process.send_after(monitor, :stop, time)

  @doc false
  def run(server, process), do: wait(server, Process.monitor(server), Process.monitor(process))

  # The VM kills a process that waits in code which was replaced twice. This one wakes in the latest code.
  @spec wait(pid, reference, reference) :: no_return
  defp wait(server, ended, monitor),
    do: :erlang.hibernate(__MODULE__, :serve, [server, ended, monitor])

  @doc false
  def serve(server, ended, monitor) do
    receive do
      {:DOWN, ^monitor, :process, object, reason} ->
        send(server, {:DOWN, self(), :process, object, reason})

      {:DOWN, ^ended, :process, _server, _reason} ->
        :ok

      :stop ->
        :ok

      _other ->
        wait(server, ended, monitor)
    end
  end

  @doc "Ends a monitor. A last message of one for a remote process may still come."
  @spec stop(t) :: true
  def stop(monitor) when is_pid(monitor), do: Process.exit(monitor, :kill)
  def stop(monitor), do: Process.demonitor(monitor, [:flush])
end
