defmodule Support.LateNews do
  @moduledoc """
  Delays the cluster server's `:DOWN` message, which the VM may deliver after the server has
  restarted.
  """

  @doc """
  Hides the server's exit from a singleton, or a ring or pool manager. Returns a handle for
  `tell/1`, which delivers it.
  """
  def hold(process) do
    late = spawn(fn -> receive(do: (:tell -> :ok)) end)

    :sys.replace_state(process, fn %{server: {_pid, monitor}} = state ->
      Process.demonitor(monitor, [:flush])
      %{state | server: {late, Process.monitor(late)}}
    end)

    late
  end

  def tell(late), do: send(late, :tell)
end
