defmodule Tiebeam.RustService.Router.HandleRouter do
  @moduledoc false
  # Sends a request that has a handle to the instance that holds it, and never to another one.

  alias Tiebeam.RustService.{Exit, Instance, Router, Server}
  alias Tiebeam.RustService.Router.Route

  @spec run(map, module, Router.attempt(), Router.deadline()) ::
          {Route.t() | nil, Router.result()}
  def run(%{channel: channel, dispatcher: dispatcher}, service, attempt, deadline) do
    case route(channel, dispatcher, service, deadline) do
      %Route{} = route -> {route, translate(attempt.(route, deadline))}
      reason -> {nil, {:failed, {:bad_handle, reason}}}
    end
  end

  # The pid in a handle that was stored before a restart of the VM may be any process.
  defp route(channel, dispatcher, service, _deadline) when node(channel) == node() do
    case Server.instance(service) do
      %Route{channel: ^channel} = route ->
        route

      _other ->
        if Tiebeam.OTP.initial_call(channel) == {Instance, :init, 1},
          do: %Route{channel: channel, dispatcher: dispatcher, local?: true},
          else: :stale
    end
  end

  # For other nodes, the owner of a channel acts as a dispatcher.
  defp route(channel, dispatcher, _service, deadline) do
    pid = if connected?(dispatcher), do: dispatcher, else: channel || dispatcher

    if connected?(pid) or connect(node(pid), Router.remaining(deadline)),
      do: %Route{dispatcher: pid},
      else: :unreachable
  end

  defp connected?(pid), do: is_pid(pid) and node(pid) in Node.list(:connected)

  defp connect(node, timeout) do
    {_pid, monitor} = spawn_monitor(Node, :connect, [node])

    receive do
      {:DOWN, ^monitor, :process, _pid, _reason} -> :ok
    after
      timeout -> Process.demonitor(monitor, [:flush])
    end

    node in Node.list(:connected)
  end

  defp translate({:failed, reason}) when reason in [:draining, :not_sent, {:down, :noproc}],
    do: {:failed, {:bad_handle, :stale}}

  defp translate({:failed, {:down, {:shutdown, %Exit{} = exit}}}), do: {:failed, {:down, exit}}
  defp translate(result), do: result
end
