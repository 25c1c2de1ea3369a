defmodule MyApp.Job do
  @moduledoc """
  Runs a function on a schedule, once per cluster, as the child of a `Tiebeam.Singleton`.

  The scheduled time of the last completed run is stored in `Tiebeam.KV`, so the next active node
  catches up on runs that were due while no node was active.
  """
  # On shutdown, a running job has a minute to finish.
  use GenServer, shutdown: 60_000

  alias Tiebeam.KV

  @doc """
  Options: `:cluster`, `:name`, `:every` and `:at` in seconds, and `:run`, a function that
  receives the scheduled time.

  `every: 60` runs on every full minute, and `every: 86_400, at: 3 * 3600` daily at 03:00 UTC.
  """
  def start_link(options), do: GenServer.start_link(__MODULE__, Map.new(options))

  @impl true
  def init(job) do
    # Trap exits, so that shutdown does not interrupt a running job.
    Process.flag(:trap_exit, true)
    send(self(), :plan)
    {:ok, Map.merge(%{at: 0, key: "jobs/" <> job.name}, job)}
  end

  @impl true
  def handle_info(:plan, job) do
    case KV.get(job.cluster, job.key) do
      {:ok, last, revision} ->
        due = Integer.floor_div(last - job.at, job.every) * job.every + job.every + job.at
        wait = max(due * 1000 - System.os_time(:millisecond), 0)
        Process.send_after(self(), {:run, due, revision}, wait)

      :not_found ->
        KV.cas(job.cluster, job.key, :absent, System.os_time(:second))
        send(self(), :plan)

      # No quorum at the moment.
      {:error, _why} ->
        Process.send_after(self(), :plan, 100)
    end

    {:noreply, job}
  end

  def handle_info({:run, due, revision}, job) do
    job.run.(due)
    done(job, due, revision)
    send(self(), :plan)
    {:noreply, job}
  end

  def handle_info(_message, job), do: {:noreply, job}

  defp done(job, due, revision) do
    case KV.cas(job.cluster, job.key, revision, due) do
      {:ok, _revision} ->
        :ok

      # An earlier attempt succeeded, but its reply was lost.
      {:error, {:differs, _revision}} ->
        :ok

      {:error, _why} ->
        Process.sleep(100)
        done(job, due, revision)
    end
  end
end
