defmodule Tiebeam.Registry.API.Backoff do
  @moduledoc false
  # Retries a registration while another process holds the name. The `register` function makes one
  # attempt.

  @min_backoff 10
  @max_backoff 500

  @doc "Retries for up to `timeout` milliseconds. `register` receives the remaining time."
  def with_timeout(register, timeout), do: retry(register, now() + timeout, @min_backoff)

  defp retry(register, deadline, delay) do
    remaining = deadline - now()

    case register.(max(remaining, 0)) do
      {:error, {:taken, holder}} when remaining > 0 and is_pid(holder) ->
        # Jitter spreads out the attempts of processes that wait for the same name.
        await_exit(holder, min(remaining, delay + :rand.uniform(delay)))

        # The local table reflects the exit slightly later, so the next attempt may still fail.
        retry(register, deadline, min(2 * delay, @max_backoff))

      result ->
        result
    end
  end

  @doc "Retries after each delay of a `Tiebeam.Retry` policy."
  def with_policy(register, policy, position \\ {0, 0}) do
    case {register.(), Tiebeam.Retry.next_delay(policy, position)} do
      {{:error, {:taken, holder}}, {delay, position}} ->
        await_exit(holder, delay)
        with_policy(register, policy, position)

      {result, _next} ->
        result
    end
  end

  defp await_exit(holder, delay) do
    monitor = Process.monitor(holder)

    receive do
      {:DOWN, ^monitor, :process, _pid, _reason} -> :ok
    after
      delay -> Process.demonitor(monitor, [:flush])
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
