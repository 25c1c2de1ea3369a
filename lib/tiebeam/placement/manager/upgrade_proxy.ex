defmodule Tiebeam.Placement.Manager.UpgradeProxy do
  @moduledoc false
  # Takes the place of a server in a hot upgrade while the server's lease is unconfirmed.
  # `:release_handler` ends an upgrade by resuming each server, which may have a successor by then.
  # The proxy turns its suspension into one more hold (`Tiebeam.Descendants.Suspender`), so the
  # server runs again only when both the upgrade and the lease allow it.

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.Descendants.{FencedCall, Suspender}

  # An upgrade lists all servers, and never reports that it has finished. Far longer than it takes
  # to reach the last one, in milliseconds.
  @idle_timeout 600_000

  @enforce_keys [:server, :upgrader]
  defstruct @enforce_keys ++ [:waiting, holding?: false]

  @doc "Starts a proxy for the upgrade that the process `upgrader` performs."
  @spec start(server :: pid, upgrader :: pid) :: pid
  def start(server, upgrader) do
    spawn(fn ->
      Process.monitor(server)
      Process.monitor(upgrader)
      loop(%__MODULE__{server: server, upgrader: upgrader})
    end)
  end

  defp loop(%{server: server, upgrader: upgrader, waiting: waiting} = state) do
    receive do
      system(from, request) ->
        state |> handle(request, from) |> loop()

      {{__MODULE__, ^waiting}, reply} ->
        state |> reply(reply) |> loop()

      {:DOWN, _monitor, :process, ^server, _reason} ->
        loop(reply(%{state | server: nil}, :ok))

      {:DOWN, _monitor, :process, ^upgrader, _reason} ->
        Suspender.release()

      _late_reply ->
        loop(state)
    after
      if(state.holding?, do: :infinity, else: @idle_timeout) -> :ok
    end
  end

  # A failed code change would restart the node, so a server that has exited reports none.
  defp handle(%{server: nil} = state, _request, from), do: reply(%{state | waiting: from}, :ok)

  defp handle(state, :suspend, from) do
    now = System.monotonic_time(:millisecond)
    times = Suspender.times(state.server) || {now, now}
    Suspender.hold([{state.server, {__MODULE__, from}}], times)
    await(%{state | holding?: true}, from)
  end

  defp handle(state, :resume, from) do
    Suspender.release()
    reply(%{state | holding?: false, waiting: from}, :ok)
  end

  defp handle(state, request, from) do
    send(state.server, system({self(), {__MODULE__, from}}, request))
    await(state, from)
  end

  # A server that is suspended in a call takes the requests when its callback has returned.
  defp await(state, from) do
    state = %{state | waiting: from}
    if FencedCall.inside?(state.server), do: reply(state, :ok), else: state
  end

  defp reply(state, reply) do
    if state.waiting, do: GenServer.reply(state.waiting, reply)
    %{state | waiting: nil}
  end
end
