defmodule Tiebeam.Test.Pause do
  @moduledoc false
  # Suspends an OS process while this process is alive. A suspended process cannot shut down
  # gracefully, so it is resumed first when a test ends.

  use GenServer

  # Timeout for all threads to stop, in milliseconds. A thread must first return from the kernel.
  @timeout 30_000
  @poll_interval 10

  @spec child_spec(pos_integer) :: Supervisor.child_spec()
  def child_spec(os_pid) do
    %{
      id: {__MODULE__, os_pid},
      start: {GenServer, :start_link, [__MODULE__, os_pid]},
      restart: :temporary
    }
  end

  @doc """
  Sends a signal. After `:STOP`, waits until every thread has stopped, where the OS exposes that
  (Linux).
  """
  @spec signal(pos_integer | String.t(), atom | String.t()) :: :ok
  def signal(os_pid, name) do
    {_, 0} = kill(os_pid, name)
    if name == :STOP, do: await_stop(os_pid, System.monotonic_time(:millisecond) + @timeout)
    :ok
  end

  # Uses the shell builtin, because not every system has a `kill` executable.
  defp kill(os_pid, name) do
    arguments = ["-c", ~S(kill -s "$1" "$2"), "sh", "#{name}", "#{os_pid}"]
    System.cmd("/bin/sh", arguments, stderr_to_stdout: true)
  end

  defp await_stop(os_pid, deadline) do
    cond do
      "/proc/#{os_pid}/task/*/stat" |> Path.wildcard() |> Enum.all?(&stopped?/1) ->
        :ok

      System.monotonic_time(:millisecond) > deadline ->
        raise "failed to pause OS process #{os_pid}: still running #{@timeout} ms after SIGSTOP"

      true ->
        Process.sleep(@poll_interval)
        await_stop(os_pid, deadline)
    end
  end

  # The format is "pid (name) state ...". The name may contain anything, so the state is the
  # letter after the last parenthesis.
  defp stopped?(stat) do
    case File.read(stat) do
      {:ok, text} -> text |> String.split(") ") |> List.last() |> String.starts_with?("T")
      {:error, _reason} -> true
    end
  end

  @impl true
  def init(os_pid) do
    Process.flag(:trap_exit, true)
    signal(os_pid, :STOP)
    {:ok, os_pid}
  end

  # The shell that sent a signal has exited.
  @impl true
  def handle_info({:EXIT, port, :normal}, os_pid) when is_port(port), do: {:noreply, os_pid}

  # The process may have been killed in the meantime, so errors are ignored.
  @impl true
  def terminate(_reason, os_pid), do: kill(os_pid, :CONT)
end
