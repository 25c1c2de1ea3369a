defmodule Tiebeam.Ring.Suspension do
  @moduledoc false
  # Holds one partition suspended while its lease is unconfirmed, as `Tiebeam.Placement.Runner` does
  # for a child. The process lasts for one outage. If it exits without `resume/1`, the partition and
  # its descendants are killed.
  #
  # A partition that cannot be suspended is *interrupted*: it gives its manager its handoff state,
  # if it is between messages, and is killed. So is one whose handler must be told of a loss.

  require Tiebeam.Descendants.Suspension

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.Suspension
  alias Tiebeam.Ring.{Config, Partition}

  # How long after the deadline a partition has to hand off its state, in milliseconds.
  # `Tiebeam.Table.Raft.suspension_deadline/1` leaves this much time.
  @interrupt_timeout 50

  # The same once nothing else of it can act.
  @give_up_timeout 5_000

  # An outage may last any time, so a partition is given up if a mailbox exceeds this many messages.
  # They are counted at this interval, in milliseconds.
  @max_messages 10_000
  @mailbox_interval 60_000

  @doc "Suspends a partition of the calling manager by a deadline, in monotonic milliseconds."
  @spec start(partition :: pid, Config.t(), deadline :: integer) :: pid
  def start(partition, config, deadline) do
    holder = %{manager: self(), partition: partition, config: config, deadline: deadline}
    :erlang.spawn_opt(fn -> run(holder) end, priority: :high)
  end

  @spec resume(pid) :: term
  def resume(holder), do: send(holder, :resume)

  @spec kill(pid) :: term
  def kill(holder), do: send(holder, :kill)

  defp run(%{partition: partition} = holder) do
    Process.monitor(holder.manager)
    Process.monitor(partition)
    if Config.releases?(holder.config), do: request_interrupt(holder, {:release, holder.deadline})
    Process.send_after(self(), :check_mailboxes, @mailbox_interval)
    hold(holder, Suspension.start(partition, true, holder.deadline))
  end

  defp hold(holder, suspension) do
    receive do
      :resume ->
        Suspension.resume(suspension)

      :kill ->
        timeout = if Config.releases?(holder.config), do: @interrupt_timeout, else: 0
        kill_after(holder, suspension, timeout)

      :interrupting ->
        kill_after(holder, suspension, max(holder.deadline - now(), 0) + @interrupt_timeout)

      :check_mailboxes ->
        Process.send_after(self(), :check_mailboxes, @mailbox_interval)

        if Enum.any?(Suspension.pids(suspension), &overflowing?/1),
          do: interrupt(holder, suspension, @give_up_timeout),
          else: hold(holder, suspension)

      {:DOWN, _monitor, :process, _pid, _reason} ->
        kill_after(holder, suspension, 0)

      message when Suspension.is_message(message) ->
        case Suspension.handle(suspension, message) do
          {:ok, suspension} -> hold(holder, suspension)
          {_busy_or_expired, suspension} -> give_up(holder, suspension)
        end

      _other ->
        hold(holder, suspension)
    end
  end

  defp give_up(holder, suspension) do
    if Suspension.only_ports?(suspension),
      do: interrupt(holder, Suspension.close_ports(suspension), @give_up_timeout),
      else: interrupt(holder, suspension, @interrupt_timeout)
  end

  defp interrupt(holder, suspension, timeout) do
    request_interrupt(holder, :handoff)
    kill_after(holder, suspension, timeout)
  end

  # A suspended process still handles system messages.
  defp request_interrupt(%{partition: partition}, mode) do
    holder = self()
    OTP.request_replace_state(partition, &Partition.interrupt(&1, holder, mode))
  end

  defp kill_after(%{partition: partition}, suspension, timeout) do
    receive do
      :interrupted -> :ok
      {:DOWN, _monitor, :process, ^partition, _reason} -> :ok
    after
      timeout -> :ok
    end

    Descendants.kill_all([partition | Suspension.pids(suspension)])
  end

  defp overflowing?(pid),
    do: match?({_key, count} when count > @max_messages, Process.info(pid, :message_queue_len))

  defp now, do: System.monotonic_time(:millisecond)
end
