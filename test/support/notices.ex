defmodule Support.Notices do
  @moduledoc "Captures the warnings that are logged in the background."

  @doc "Like `ExUnit.CaptureLog.capture_log/1`, but waits for the reporters of all clusters."
  def capture_log(function) do
    ExUnit.CaptureLog.capture_log(fn ->
      function.()

      for name <- Process.registered(),
          String.ends_with?(Atom.to_string(name), ".Reporter"),
          do: :sys.get_state(name, 30_000)
    end)
  end

  @doc "Like `capture_log/1`, but includes the batch of a local supervisor that is not yet due."
  def capture_notices({cluster, name}, function) do
    capture_log(fn ->
      function.()
      manager = Tiebeam.Placement.Manager.whereis(cluster, :ring, name)
      send(manager, :flush_notices)
      :sys.get_state(manager)
    end)
  end
end
