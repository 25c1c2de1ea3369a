defmodule Tiebeam.Lock.SleepersTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Tiebeam.Lock.Sleepers

  defp start(function) do
    pid = start_supervised!({Task, function}, id: make_ref())
    eventually(fn -> Process.info(pid, :status) == {:status, :waiting} end)
    pid
  end

  test "only a process that has stayed in a sleep is found" do
    sleeper = start(fn -> Process.sleep(:infinity) end)
    receiver = start(fn -> receive do: (:never -> :ok) end)
    latecomer = start(fn -> receive do: (:sleep -> Process.sleep(:infinity)) end)
    sample = Sleepers.sample([sleeper, receiver, latecomer])

    send(latecomer, :sleep)
    asleep = {:current_function, {Process, :sleep, 1}}
    eventually(fn -> Process.info(latecomer, :current_function) == asleep end)
    assert Sleepers.still_asleep(sample) == [sleeper]
  end
end
