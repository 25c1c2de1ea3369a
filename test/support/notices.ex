defmodule Support.Notices do
  @moduledoc "Captures the warnings that a local supervisor batches."

  @doc "Like `ExUnit.CaptureLog.capture_log/1`, but includes the batch that is not yet due."
  def capture_notices({cluster, name}, function) do
    ExUnit.CaptureLog.capture_log(fn ->
      function.()
      manager = Tiebeam.Placement.Manager.whereis(cluster, :ring, name)
      send(manager, :flush_notices)
      :sys.get_state(manager)
    end)
  end
end
