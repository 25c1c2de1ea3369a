defmodule Tiebeam.Registry.Attempts do
  @moduledoc false
  # Repeats a registration while another process has the name. `register` is the registration, as a function.

  # The pause between two attempts, in milliseconds.
  @retry_first 10
  @retry_max 500

  @doc "Tries again for at most `timeout` milliseconds. `register` gets the time that is left."
  def within(register, timeout), do: retry(register, now() + timeout, @retry_first)

  defp retry(register, deadline, pause) do
    left = deadline - now()

    case register.(max(left, 0)) do
      {:error, {:taken, holder}} when left > 0 and is_pid(holder) ->
        # The random pause spreads the attempts of processes that wait for the same name.
        await_end(holder, min(left, pause + :rand.uniform(pause)))

        # This node's table shows the end of the process only a moment later, so the next attempt may still
        # fail.
        retry(register, deadline, min(2 * pause, @retry_max))

      answer ->
        answer
    end
  end

  @doc "Tries again after each of the pauses."
  def after_pauses(register, pauses) do
    case {register.(), pauses} do
      {{:error, {:taken, holder}}, [pause | pauses]} ->
        await_end(holder, pause)
        after_pauses(register, pauses)

      {answer, _pauses} ->
        answer
    end
  end

  # Waits until the process ends, but not longer than the pause.
  defp await_end(holder, pause) do
    monitor = Process.monitor(holder)

    receive do
      {:DOWN, ^monitor, :process, _pid, _reason} -> :ok
    after
      pause -> Process.demonitor(monitor, [:flush])
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
