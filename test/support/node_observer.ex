defmodule Support.NodeObserver do
  @moduledoc """
  Functions that tests run on a peer, mainly a process that records nodeups and nodedowns, in
  order.
  """

  @doc "Starts to record. Connections that the peer already has are not reported."
  def start do
    caller = self()

    pid =
      spawn(fn ->
        :ok = :net_kernel.monitor_nodes(true)
        send(caller, :watching)
        loop([])
      end)

    receive do: (:watching -> pid)
  end

  @doc "Returns the events since `start` or `forget`, the oldest first."
  def events(pid), do: call(pid, :events)
  def forget(pid), do: call(pid, :forget)

  @doc "Returns why a `gen_server` call from the peer fails, or `{:answered, reply}`."
  def call_reason(destination, request) do
    {:answered, GenServer.call(destination, request, 10_000)}
  catch
    :exit, {reason, {GenServer, :call, _}} -> reason
  end

  @doc "Starts a process that crashes with `leader` as its group leader."
  def crash(leader, reason) do
    spawn(fn ->
      Process.group_leader(self(), leader)
      :erlang.error(reason)
    end)
  end

  defp call(pid, request) do
    send(pid, {request, self()})
    receive do: ({^pid, reply} -> reply)
  end

  defp loop(events) do
    receive do
      {event, node} when event in [:nodeup, :nodedown] ->
        loop([{event, node} | events])

      {:events, from} ->
        send(from, {self(), Enum.reverse(events)})
        loop(events)

      {:forget, from} ->
        send(from, {self(), :ok})
        loop([])
    end
  end
end
