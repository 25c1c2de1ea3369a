defmodule Tiebeam.Lock.SleepersTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Tiebeam.Lock.Sleepers

  defp start(function), do: start_supervised!({Task, function}, id: make_ref())

  defp await_sleep(pid) do
    asleep = {:current_function, {Process, :sleep, 1}}
    eventually(fn -> Process.info(pid, :current_function) == asleep end)
  end

  # A code purge, or any other inspection of all processes, adds to a sleeper's reductions.
  test "a process that has stayed in a sleep is found" do
    sleeper = start(fn -> Process.sleep(:infinity) end)
    receiver = start(fn -> receive do: (:never -> :ok) end)

    eventually(fn -> Sleepers.still_asleep(Sleepers.sample([sleeper, receiver])) == [sleeper] end)
  end

  test "a process that began to sleep after the sample is not found" do
    latecomer = start(fn -> receive do: (:sleep -> Process.sleep(:infinity)) end)
    sample = eventually(fn -> with [] <- Sleepers.sample([latecomer]), do: nil end)

    send(latecomer, :sleep)
    await_sleep(latecomer)
    assert Sleepers.still_asleep(sample) == []
  end
end
