defmodule Tiebeam.Lock.PauserTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Tiebeam.Lock.Pauser

  # A process that counts its steps, and sleeps between them.
  setup do
    counter = :counters.new(1, [])
    step = fn _ -> {:counters.add(counter, 1, 1), Process.sleep(50)} end
    pid = spawn_link(fn -> Enum.each(Stream.cycle([nil]), step) end)
    on_exit(fn -> Process.exit(pid, :kill) end)
    %{pid: pid, steps: fn -> :counters.get(counter, 1) end}
  end

  defp pause(pid), do: Pauser.pause_at_wakeup([pid], fn -> true end)
  defp paused?(pid), do: Process.info(pid, :status) == {:status, :suspended}

  test "a process stays paused until its last caller is done", %{pid: pid, steps: steps} do
    pause(pid)
    Task.await(Task.async(fn -> Pauser.pause([pid]) && Pauser.resume() end))
    assert paused?(pid)

    other = start_supervised!({Agent, fn -> Pauser.pause([pid]) end}, restart: :temporary)
    Pauser.resume()
    assert paused?(pid)

    before = steps.()
    Agent.stop(other)
    eventually(fn -> steps.() > before + 1 end)
  end

  test "a process that has exited is ignored" do
    {pid, monitor} = spawn_monitor(fn -> :ok end)
    assert_receive {:DOWN, ^monitor, :process, _pid, _reason}
    assert {pause(pid), Pauser.resume()} == {:ok, :ok}
  end
end
