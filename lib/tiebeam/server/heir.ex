defmodule Tiebeam.Server.Heir do
  @moduledoc false
  # Keeps the core of a crashed server until the next server has inherited its Raft session. If none
  # does while the lease lasts, the heir notifies the claim holders. It also frees the core, which
  # the VM would do on a normal scheduler.
  #
  # It hibernates until the crash, so it runs no code that a reload could purge.

  alias Tiebeam.{Codec, Leadership, Native, Table}

  # The wait for the next server if the lease has already ended, in milliseconds. No claim is valid
  # then.
  @restart_timeout 1_000

  @doc "Starts the heir of the calling server's core."
  @spec start(Tiebeam.name(), Native.cluster()) :: pid
  def start(cluster, core) do
    server = self()

    spawn(fn ->
      Process.monitor(server)
      Process.hibernate(__MODULE__, :wake, [cluster, core])
    end)
  end

  @doc "Frees the core, and stops its heir. A core created by a previous NIF is left to that NIF."
  @spec stop(pid, Native.cluster()) :: :closed
  def stop(heir, core) do
    if Native.current?(core), do: Native.close(core)
    send(heir, :closed)
  end

  @doc false
  @spec wake(Tiebeam.name(), Native.cluster()) :: term
  def wake(cluster, core) do
    receive do
      :closed -> :ok
      {:DOWN, _monitor, :process, _server, _reason} -> await_successor(cluster, core)
    end
  end

  defp await_successor(cluster, core) do
    receive do
      :closed -> :ok
    after
      timeout(cluster) ->
        for {:leadership, {:lost, pid, kind, name, token}} <-
              if(Native.current?(core), do: Native.forfeit_claims(core, true), else: []),
            {:ok, pid} <- [Codec.decode(pid)],
            {:ok, name} <- [Codec.decode(name)],
            do: Leadership.Driver.notify(cluster, pid, {:lost, kind, name, token})

        stop(self(), core)
    end
  end

  defp timeout(cluster) do
    with 0 <- Table.Raft.session_remaining(cluster), do: @restart_timeout
  rescue
    # The whole cluster has stopped.
    ArgumentError -> 0
  end
end
