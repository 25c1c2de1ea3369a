defmodule Tiebeam.Registry.Attempts do
  @moduledoc false
  # Retries a registration while another process holds the name. The `register` function makes one
  # attempt.

  # Initial and maximum backoff, in milliseconds.
  @retry_first 10
  @retry_max 500

  @doc "Retries for up to `timeout` milliseconds. `register` receives the remaining time."
  def within(register, timeout), do: retry(register, now() + timeout, @retry_first)

  defp retry(register, deadline, pause) do
    left = deadline - now()

    case register.(max(left, 0)) do
      {:error, {:taken, holder}} when left > 0 and is_pid(holder) ->
        # Jitter spreads out the attempts of processes that wait for the same name.
        await_end(holder, min(left, pause + :rand.uniform(pause)))

        # The local table reflects the exit slightly later, so the next attempt may still fail.
        retry(register, deadline, min(2 * pause, @retry_max))

      answer ->
        answer
    end
  end

  @doc "Retries after each of the given delays."
  def after_pauses(register, pauses) do
    case {register.(), pauses} do
      {{:error, {:taken, holder}}, [pause | pauses]} ->
        await_end(holder, pause)
        after_pauses(register, pauses)

      {answer, _pauses} ->
        answer
    end
  end

  # Waits up to `pause` milliseconds for the holder to exit.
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
