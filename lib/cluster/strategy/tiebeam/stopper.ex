defmodule Cluster.Strategy.Tiebeam.Stopper do
  @moduledoc false
  # Gives a cluster under libcluster's supervisor the time to shut down gracefully.
  #
  # libcluster ignores a strategy's `child_spec/1` and supervises it as a worker, which is killed
  # after 5 seconds. This process is added as a later sibling with `shutdown: :infinity`. The
  # supervisor therefore stops it first, and waits while it stops the cluster.

  use GenServer, restart: :temporary, shutdown: :infinity

  @doc "Adds a stopper for `cluster` if the calling process is libcluster's supervisor."
  @spec attach(pid) :: :ok
  def attach(cluster) do
    if Tiebeam.OTP.initial_call(self()) == {:supervisor, Cluster.Supervisor, 1} do
      supervisor = self()
      spec = Supervisor.child_spec({__MODULE__, cluster}, id: {__MODULE__, cluster})
      # A supervisor cannot call itself.
      spawn(fn -> Supervisor.start_child(supervisor, spec) end)
    end

    :ok
  end

  @spec start_link(pid) :: GenServer.on_start()
  def start_link(cluster), do: GenServer.start_link(__MODULE__, cluster)

  @impl true
  def init(cluster) do
    Process.flag(:trap_exit, true)
    Process.monitor(cluster)
    {:ok, cluster}
  end

  # A restarted cluster gets a new stopper.
  @impl true
  def handle_info({:DOWN, _monitor, :process, cluster, _reason}, cluster),
    do: {:stop, :normal, nil}

  def handle_info(_message, cluster), do: {:noreply, cluster}

  @impl true
  def terminate(:shutdown, cluster) do
    Supervisor.stop(cluster, :shutdown)
  catch
    :exit, _already_stopped -> :ok
  end

  def terminate(_reason, _cluster), do: :ok
end
