defmodule Tiebeam.GlobalRegistry.Supervised do
  @moduledoc false
  # Stops the children of `Tiebeam.DynamicSupervisor` that depend on a stopping registry. Through
  # their links they would exit with `:shutdown`, which counts as finished, and lose their states.

  alias Tiebeam.DynamicSupervisor.Runner

  # How long the children have to hand off their states, in milliseconds. Below the registry's
  # shutdown timeout.
  @timeout 25_000

  @doc "Stops the children that are linked to the caller, directly or through a descendant."
  @spec interrupt({:shutdown, :registry_stopped | :cluster_stopped}) :: :ok
  def interrupt(reason) do
    deadline = System.monotonic_time(:millisecond) + @timeout

    requests =
      for runner <- Enum.uniq(Map.values(linked())), reduce: :gen_server.reqids_new() do
        requests -> :gen_server.send_request(runner, {:interrupt, reason}, runner, requests)
      end

    await(requests, deadline)

    for {pid, _runner} <- linked() do
      Process.exit(pid, reason)
    end

    :ok
  end

  # Takes every message in order, because a selective receive would rescan all the exit signals.
  defp await(requests, deadline) do
    if :gen_server.reqids_size(requests) > 0 do
      receive do
        message ->
          case :gen_server.check_response(message, requests, true) do
            {_response, _runner, requests} -> await(requests, deadline)
            :no_reply -> await(requests, deadline)
          end
      after
        max(deadline - System.monotonic_time(:millisecond), 0) -> :ok
      end
    end
  end

  # A registry inside a child is that child's own concern.
  defp linked do
    {:links, links} = Process.info(self(), :links)
    own_runner = runner(self())
    for pid <- links, runner = runner(pid), runner != own_runner, into: %{}, do: {pid, runner}
  end

  defp runner(pid), do: with({runner, _token} <- Runner.find(pid), do: runner)
end
