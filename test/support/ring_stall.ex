defmodule Support.RingStall do
  @moduledoc "Stalls the manager of a stopping ring. Runs on the manager's node."

  @request {:ring_call, 0, "key", :get}

  @doc """
  Calls the manager until it has released its partition, and then stalls it for longer than it
  lingers. Returns the results of three calls sent during the stall, or `nil` if the manager exited
  before it.
  """
  def call_behind_stall({cluster, name} = ring, manager) do
    released? = Tiebeam.Placement.Manager.holder(cluster, :ring, name, 0) == nil
    for _ <- 1..100, do: GenServer.call(manager, @request, :infinity)
    if released?, do: stall(manager), else: call_behind_stall(ring, manager)
  catch
    :exit, {reason, _call} when reason in [:noproc, :shutdown] -> nil
  end

  defp stall(manager) do
    :erlang.suspend_process(manager)
    calls = for _ <- 1..3, do: :gen_server.send_request(manager, @request)
    Process.sleep(1_600)
    :erlang.resume_process(manager)
    Enum.map(calls, &:gen_server.receive_response(&1, :infinity))
  catch
    :error, reason when reason in [:badarg, :exited] -> nil
  end
end
