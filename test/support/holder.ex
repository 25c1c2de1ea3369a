defmodule Support.Holder do
  @moduledoc """
  A process that holds a claim and timestamps the messages it receives. Runs on the node under
  test.
  """

  @tick_interval 5

  @doc """
  Starts a process that calls `module.function` with the arguments. Returns the process and the
  result.
  """
  def start(module, function, arguments) do
    pid = start_async(module, function, arguments)
    {pid, result(pid)}
  end

  @doc "Starts such a process without waiting for the result."
  def start_async(module, function, arguments) do
    spawn(fn ->
      result = apply(module, function, arguments)
      loop({now(), result}, [])
    end)
  end

  @doc "Returns the result of the process's call."
  def result(pid), do: pid |> timed_result() |> elem(1)

  @doc "Returns the result with its time, in microseconds of the system's clock."
  def timed_result(pid), do: call(pid, :result)

  @doc "Returns the messages of the process, in order."
  def events(pid), do: for({_time, event} <- timed_events(pid), do: event)

  @doc "Returns the messages with their times."
  def timed_events(pid), do: call(pid, :events)

  @doc "Returns the longest node stall that the process observed, in microseconds."
  def longest_stall(pid), do: call(pid, :longest_stall)

  defp call(pid, request) do
    send(pid, {request, self()})

    receive do
      {^request, ^pid, result} -> result
    end
  end

  defp loop({at, _} = result, events, last \\ nil, longest \\ 0) do
    now = now()
    longest = max(longest, now - (last || at))

    receive do
      {:tiebeam, _cluster, event} ->
        loop(result, [{now(), event} | events], now, longest)

      {:result, caller} ->
        send(caller, {:result, self(), result})
        loop(result, events, now, longest)

      {:events, caller} ->
        send(caller, {:events, self(), Enum.reverse(events)})
        loop(result, events, now, longest)

      {:longest_stall, caller} ->
        send(caller, {:longest_stall, self(), longest})
        loop(result, events, now, longest)
    after
      @tick_interval -> loop(result, events, now, longest)
    end
  end

  defp now, do: System.os_time(:microsecond)
end
