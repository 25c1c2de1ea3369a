defmodule Support.Suspension do
  @moduledoc """
  Simulates a machine suspend: an OS process and its monotonic clock stop, while other clocks
  continue. Requires Linux and a C compiler.
  """
  alias Tiebeam.Test.Pause

  @source "test/fixture/suspended_clock.c"

  @doc "Creates the clock for one OS process. `:wrapper` is the wrapper command that installs it."
  def clock do
    directory = Support.Scratch.dir()
    [library, offset_file] = for file <- ["clock.so", "behind"], do: Path.join(directory, file)
    {_, 0} = System.cmd("cc", ["-shared", "-fPIC", "-o", library, @source, "-ldl"])
    File.write!(offset_file, <<0::64-native>>)

    %{
      offset_file: offset_file,
      wrapper: ["env", "LD_PRELOAD=#{library}", "SUSPENDED=#{offset_file}"]
    }
  end

  @doc "Suspends a program while `fun` runs."
  def suspend(os_pid, %{offset_file: offset_file}, fun) do
    ExUnit.Callbacks.start_supervised!({Pause, os_pid})
    stopped = now()
    result = fun.()
    <<before::64-native>> = File.read!(offset_file)

    # Update the file in place, because it is memory-mapped. The offset is slightly less than the
    # suspension, so the clock never runs backwards.
    {:ok, file} = :file.open(offset_file, [:read, :write, :raw, :binary])
    :ok = :file.pwrite(file, 0, <<before + now() - stopped::64-native>>)
    :ok = :file.close(file)
    ExUnit.Callbacks.stop_supervised!({Pause, os_pid})
    result
  end

  @doc "Returns the wall-clock time in microseconds, which suspension does not affect."
  def wall_clock, do: System.os_time(:microsecond)

  defp now, do: System.monotonic_time(:nanosecond)
end
