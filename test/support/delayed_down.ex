defmodule Support.DelayedDown do
  @moduledoc """
  Delays the cluster server's `:DOWN` message, which the VM may deliver after the server has
  restarted.
  """

  @doc """
  Hides the server's exit from a singleton, or a ring or pool manager. Returns a handle for
  `deliver/1`, which delivers it.
  """
  def hold(process) do
    proxy = spawn(fn -> receive(do: (:deliver -> :ok)) end)

    :sys.replace_state(process, fn %{server: {_pid, monitor}} = state ->
      Process.demonitor(monitor, [:flush])
      %{state | server: {proxy, Process.monitor(proxy)}}
    end)

    proxy
  end

  def deliver(proxy), do: send(proxy, :deliver)
end
