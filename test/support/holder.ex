defmodule Support.Holder do
  @moduledoc """
  A process that holds a claim and timestamps the messages it receives. Runs on the node under
  test.
  """

  # Maximum interval between wakeups, in milliseconds.
  @pause 5

  @doc """
  Starts a process that calls `module.function` with the arguments. Returns the process and the
  result.
  """
  def start(module, function, arguments) do
    pid = start_waiting(module, function, arguments)
    {pid, answer(pid)}
  end

  @doc "Starts such a process without waiting for the result."
  def start_waiting(module, function, arguments) do
    spawn(fn ->
      answer = apply(module, function, arguments)
      keep({now(), answer}, [])
    end)
  end

  @doc "Returns the result of the process's call."
  def answer(pid), do: pid |> answered() |> elem(1)

  @doc "Returns the result with its time, in microseconds of the system's clock."
  def answered(pid), do: ask(pid, :answered)

  @doc "Returns the messages of the process, in order."
  def told(pid), do: for({_time, event} <- told_at(pid), do: event)

  @doc "Returns the messages with their times."
  def told_at(pid), do: ask(pid, :told)

  @doc "Returns the longest node stall that the process observed, in microseconds."
  def longest_pause(pid), do: ask(pid, :longest_pause)

  defp ask(pid, what) do
    send(pid, {what, self()})

    receive do
      {^what, ^pid, answer} -> answer
    end
  end

  defp keep({at, _} = answer, events, last \\ nil, longest \\ 0) do
    now = now()
    longest = max(longest, now - (last || at))

    receive do
      {:tiebeam, _cluster, event} ->
        keep(answer, [{now(), event} | events], now, longest)

      {:answered, asker} ->
        send(asker, {:answered, self(), answer})
        keep(answer, events, now, longest)

      {:told, asker} ->
        send(asker, {:told, self(), Enum.reverse(events)})
        keep(answer, events, now, longest)

      {:longest_pause, asker} ->
        send(asker, {:longest_pause, self(), longest})
        keep(answer, events, now, longest)
    after
      @pause -> keep(answer, events, now, longest)
    end
  end

  defp now, do: System.os_time(:microsecond)
end
