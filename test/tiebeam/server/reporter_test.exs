defmodule Tiebeam.Server.ReporterTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Server.Reporter

  test "the reporter survives a handler's task crash" do
    reporter = Reporter.new(__MODULE__.Running)
    pid = start_supervised!({Reporter, reporter})
    test = self()

    # Runs in the reporter process, as handlers do.
    :sys.replace_state(pid, fn state ->
      send(test, Task.async(fn -> exit(:shutdown) end))
      state
    end)

    assert_receive %Task{pid: task}
    monitor = Process.monitor(task)
    assert_receive {:DOWN, ^monitor, :process, ^task, _reason}
    assert :sys.get_state(pid) == reporter
  end

  test "a notice during startup is counted" do
    # The test stands in for a starting reporter that is already registered.
    reporter = Reporter.new(__MODULE__.Starting)
    Process.register(self(), reporter.process)
    Reporter.publish(reporter, {:health, 1})
    {:ok, state} = Reporter.init(reporter)
    assert_receive {:notice, {:health, 1}} = notice
    {:noreply, _state} = Reporter.handle_info(notice, state)
    Reporter.publish(reporter, {:health, 2})
    assert_receive {:notice, {:health, 2}}
  end
end
