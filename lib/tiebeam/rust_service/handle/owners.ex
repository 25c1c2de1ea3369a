defmodule Tiebeam.RustService.Handle.Owners do
  @moduledoc false
  # The monitors that an `Instance` holds on the owners of its handles. They have the tag
  # `{:owner, id}`. The service assigns the IDs, and removes each monitor, even after it fired.

  @type t :: %{pos_integer => {pid, reference, helper :: pid | nil}}

  @doc "Monitors a process, or removes the monitor for `nil`."
  @spec change({pos_integer, pid | nil}, t) :: t
  def change({id, nil}, owners) do
    {{_pid, monitor, helper}, owners} = Map.pop!(owners, id)
    Process.demonitor(monitor)
    if helper, do: Process.exit(helper, :kill)
    owners
  end

  def change({id, pid}, owners) do
    helper = if node(pid) != node(), do: spawn_helper([self(), pid])

    Map.put(
      owners,
      id,
      {pid, :erlang.monitor(:process, helper || pid, tag: {:owner, id}), helper}
    )
  end

  @doc "Sends a message to an owner, without waiting for a busy connection."
  @spec forward(t, pos_integer, term) :: term
  def forward(owners, id, message) do
    with %{^id => {pid, _monitor, _helper}} <- owners, do: spawn(fn -> send(pid, message) end)
  end

  # Monitoring over a busy connection would suspend the instance.
  defp spawn_helper(pids) do
    spawn(fn ->
      Enum.each(pids, &Process.monitor/1)
      receive do: ({:DOWN, _monitor, :process, _pid, _reason} -> :ok)
    end)
  end
end
