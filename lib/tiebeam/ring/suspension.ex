defmodule Tiebeam.Ring.Suspension do
  @moduledoc false
  # Holds one partition's `Tiebeam.Descendants.Suspension` while its lease is unconfirmed. The
  # process lasts for one outage. If it exits without `resume/1`, the partition and its descendants
  # are killed.
  #
  # A partition that cannot be suspended is *interrupted*: it gives its manager its handoff state,
  # if it is between messages, and is killed. So is one whose handler must be told of a loss.

  require Tiebeam.Descendants.Suspension

  alias Tiebeam.Descendants.Suspension
  alias Tiebeam.OTP
  alias Tiebeam.Ring.{Config, Partition}

  @doc "Suspends a partition of the calling manager by a deadline, in monotonic milliseconds."
  @spec start(partition :: pid, Config.t(), deadline :: integer) :: pid
  def start(partition, config, deadline) do
    manager = self()
    :erlang.spawn_opt(fn -> run(manager, partition, config, deadline) end, priority: :high)
  end

  @spec resume(pid) :: term
  def resume(holder), do: send(holder, :resume)

  @spec kill(pid) :: term
  def kill(holder), do: send(holder, :kill)

  defp run(manager, partition, config, deadline) do
    Process.monitor(manager)
    Process.monitor(partition)
    options = [state?: Config.hands_off?(config), early?: Config.releases?(config)]
    hold(Suspension.start(partition, true, deadline, options))
  end

  defp hold(suspension) do
    receive do
      :resume when suspension.status == :held ->
        Suspension.resume(suspension)

      :kill ->
        next(Suspension.cut_short(suspension))

      :interrupting ->
        hold(Suspension.put_acting(suspension, suspension.early?))

      {:acting, acting?} ->
        hold(Suspension.put_acting(suspension, acting?))

      message when message == :interrupted or elem(message, 0) == :DOWN ->
        Suspension.kill(suspension)

      message when Suspension.is_message(message) ->
        next(Suspension.handle(suspension, message))

      _other ->
        hold(suspension)
    end
  end

  defp next({:ok, suspension}), do: hold(suspension)
  defp next({:kill, suspension}), do: Suspension.kill(suspension)

  # A suspended process still handles system messages.
  defp next({:interrupt, suspension}) do
    holder = self()
    release? = suspension.early? and Suspension.graceful?(suspension)
    mode = if release?, do: {:release, suspension.graceful_until}, else: :handoff
    OTP.request_replace_state(suspension.child, &Partition.interrupt(&1, holder, mode))
    hold(suspension)
  end
end
