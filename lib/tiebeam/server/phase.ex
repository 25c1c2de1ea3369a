defmodule Tiebeam.Server.Phase do
  @moduledoc false
  # Watches whether the application that runs the cluster is starting, running or stopping. The
  # Raft group does not come to depend on a node whose boot may still fail, and does not shrink
  # while all nodes stop. The grace period counts from the start of the stop. OTP sends no event
  # for either, so a process polls.

  alias Tiebeam.Shutdown

  @type t :: :starting | :running | :stopping

  # Poll intervals in milliseconds. Peers wait two seconds for the news of a stop.
  @starting_interval 20
  @running_interval 500

  # The application controller is busy while another application stops. In milliseconds.
  @call_timeout 1_000

  @doc """
  Returns the current phase, and sends the caller `{:tiebeam_phase, phase}` for each change. While
  the node stops, it also sends `{:tiebeam_saving, boolean}` for each change.
  """
  @spec watch(Tiebeam.name()) :: t
  def watch(cluster) do
    watcher = %{server: self(), cluster: cluster, application: :application.get_application()}
    phase = current(watcher.application, :starting)

    spawn(fn ->
      Process.monitor(watcher.server)
      loop(watcher, phase, false)
    end)

    phase
  end

  defp loop(watcher, phase, was_saving?) do
    receive do
      {:DOWN, _monitor, :process, _server, _reason} -> :ok
    after
      if(phase == :starting, do: @starting_interval, else: @running_interval) ->
        next = current(watcher.application, phase)
        saving? = next == :stopping and Shutdown.saving?(watcher.cluster)
        if next != phase, do: send(watcher.server, {:tiebeam_phase, next})
        if saving? != was_saving?, do: send(watcher.server, {:tiebeam_saving, saving?})
        loop(watcher, next, saving?)
    end
  end

  # A release reports `:started` once its boot script has started all applications.
  defp current(application, previous) do
    case :init.get_status() do
      {:stopping, _boot} -> :stopping
      _status when previous == :running -> :running
      {_init, :started} -> if started?(application), do: :running, else: :starting
      _booting -> :starting
    end
  end

  defp started?(:undefined), do: true

  defp started?({:ok, application}) do
    List.keymember?(Application.started_applications(@call_timeout), application, 0)
  catch
    :exit, _timeout -> false
  end
end
