defmodule Support.Runner do
  @moduledoc "Drives a `Tiebeam.Placement.Runner` as its owner does."

  import ExUnit.Assertions
  import Support.Eventually

  @doc "Asks the runner to suspend its child within `margin` milliseconds."
  def suspend(runner, margin),
    do: send(runner, {:suspend, System.monotonic_time(:millisecond) + margin})

  @doc "Waits until the child and all its descendants have settled, or are resumed."
  def await_settled(runner) do
    settled? = &(&1.cause != nil or &1.suspension == nil or &1.suspension.phase == :suspended)
    state = eventually(fn -> Enum.find([:sys.get_state(runner, 30_000)], settled?) end)
    assert state.cause == nil
  end

  @doc "Makes the runner count the messages of its suspended child now."
  def check_mailboxes(runner) do
    await_settled(runner)
    send(runner, {:suspension, :sys.get_state(runner, 30_000).suspension.deadline, :mailboxes})
  end

  @doc "Returns whether a server is `:running` or `:suspended`."
  def status(pid), do: pid |> :sys.get_status() |> elem(3) |> Enum.at(1)
end
