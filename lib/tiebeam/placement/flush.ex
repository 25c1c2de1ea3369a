defmodule Tiebeam.Placement.Flush do
  @moduledoc false
  # Lets a pool's worker or a singleton's child handle its mailbox before a graceful stop, within the
  # limits of `tiebeam_core::placement::casts`.

  require Logger

  alias Tiebeam.{Native, OTP}

  @typedoc """
  How long a child has, in milliseconds: `idle` without a backlog, `stall` for each step of one, and
  `limit` in all.
  """
  @type times :: %{idle: non_neg_integer, stall: non_neg_integer, limit: non_neg_integer}

  @doc """
  Waits until a pool's worker has handled its casts. They come straight from their senders, which
  may not have seen it leave the pool yet.
  """
  @spec run(pid, release_timeout :: non_neg_integer) :: :flushed
  def run(pid, release_timeout) do
    limits = Native.cast_limits(release_timeout)
    await_quiet(pid, limits.worker_quiet, now() + limits.worker_late)
    OTP.sync(pid)
    :flushed
  catch
    :exit, _reason -> :flushed
  end

  defp await_quiet(pid, quiet, deadline) do
    before = Process.info(pid, :reductions)
    Process.sleep(min(quiet, max(deadline - now(), 0)))

    if now() < deadline and Process.info(pid, :reductions) != before,
      do: await_quiet(pid, quiet, deadline)
  end

  @doc "Starts a process that tells a released runner when to stop its child."
  @spec watch(runner :: pid, child :: pid, times) :: pid
  def watch(runner, child, times) do
    spawn(fn ->
      Process.monitor(runner)
      poll = Native.cast_limits(times.stall).backlog_poll
      watch = Map.merge(times, %{runner: runner, child: child, poll: poll, began: now()})
      await_stall(watch, queued(child), now())
    end)
  end

  # One of the queued messages is the request that ends the flush.
  defp await_stall(watch, queued, progressed) do
    patience = if queued > 1, do: watch.stall, else: watch.idle
    left = min(progressed + patience, watch.began + watch.limit) - now()

    if left > 0 do
      receive do
        {:DOWN, _monitor, :process, _runner, _reason} -> :ok
      after
        min(left, watch.poll) ->
          current = queued(watch.child)
          await_stall(watch, current, if(current < queued, do: now(), else: progressed))
      end
    else
      if queued > 1, do: warn(watch.child, queued - 1)
      send(watch.runner, :stop)
    end
  end

  defp warn(child, count) do
    Logger.warning(
      "stopping #{inspect(child)} with #{count} messages that it did not handle in time; use " <>
        "calls for backpressure, or raise the :release_timeout of its pool"
    )
  end

  defp queued(pid) do
    case node(pid) == node() and Process.info(pid, :message_queue_len) do
      {:message_queue_len, count} -> count
      _unknown -> 0
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
