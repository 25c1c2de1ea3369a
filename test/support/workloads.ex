defmodule Support.Workloads do
  @moduledoc "Long-running workloads backed by the Raft group. Runs on the node under test."

  alias Tiebeam.{Leader, Lock, Pool, Ring, Singleton}

  defmodule Handler do
    @moduledoc false
    use Tiebeam.Ring
    @impl true
    def handle_call(_partition, _key, :who, state), do: {:reply, self(), state}
  end

  @doc "Starts one of each kind. Returns the process that owns them."
  def start(cluster) do
    spawn(fn ->
      {:ok, _} = Singleton.start_link(cluster: cluster, name: "single", child: child(:singleton))
      {:ok, _} = Pool.start_link(cluster: cluster, name: "pool", child: child(:worker))

      {:ok, _} =
        Ring.start_link(
          cluster: cluster,
          name: "ring",
          partitions: 1,
          handler: Handler,
          settle: 10
        )

      spawn_link(fn -> Lock.with(cluster, "lock", &work(:locked, &1)) end)
      |> Process.register(:lock_caller)

      spawn_link(fn -> Leader.with_leadership(cluster, &work(:leading, &1)) end)
      |> Process.register(:leader_caller)

      Process.sleep(:infinity)
    end)
  end

  @doc "Returns the processes of all of them, or `nil` while one is missing."
  def running(cluster, starter) do
    # Leader-only work is omitted: it rightly stops if the node stalls and loses its lease.
    names = [:singleton, :worker, :locked, :lock_caller]
    partition = with {:ok, pid} <- Ring.call({cluster, "ring"}, 1, :who), do: pid
    pids = [starter, partition | Enum.map(names, &Process.whereis/1)]
    if Enum.all?(pids, &(is_pid(&1) and Process.alive?(&1))), do: pids
  end

  defp child(name),
    do: %{id: name, start: {Agent, :start_link, [Function, :identity, [:ok], [name: name]]}}

  # Block in OTP code, which is never reloaded.
  defp work(name, _token) do
    Process.register(self(), name)
    :timer.sleep(:infinity)
  end
end
