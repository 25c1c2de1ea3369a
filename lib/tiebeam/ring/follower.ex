defmodule Tiebeam.Ring.Follower do
  @moduledoc false
  # Runs the `on_follow` and `on_unfollow` callbacks of a `Tiebeam.Ring` sequentially. On every
  # change, the manager sends it the full list of followed partitions.

  use GenServer

  require Logger

  @enforce_keys [:module, :argument]
  defstruct @enforce_keys ++ [followed: []]

  @doc "Starts the process, linked to the caller."
  @spec start_link(module, argument :: term) :: pid
  def start_link(module, argument) do
    follower = %__MODULE__{module: module, argument: argument}
    # The manager must not wait for the run queue.
    {:ok, pid} = GenServer.start_link(__MODULE__, follower, spawn_opt: [priority: :high])
    pid
  end

  @doc "Sets the sorted list of partitions that this node follows."
  @spec follow(pid, [Tiebeam.Ring.partition()]) :: :ok
  def follow(pid, partitions), do: GenServer.cast(pid, {:follow, partitions})

  @impl true
  def init(follower) do
    # On a graceful shutdown, `terminate/2` calls `on_unfollow`.
    Process.flag(:trap_exit, true)
    Process.flag(:priority, :normal)
    {:ok, follower}
  end

  @impl true
  def handle_cast({:follow, partitions}, follower),
    do: {:noreply, run_callbacks(follower, partitions)}

  # Processes linked by the callbacks, such as tasks, may exit normally.
  @impl true
  def handle_info({:EXIT, _pid, reason}, follower) when reason != :normal,
    do: {:stop, reason, follower}

  def handle_info(_message, follower), do: {:noreply, follower}

  @impl true
  def terminate(reason, follower) do
    if reason in [:normal, :shutdown] or match?({:shutdown, _reason}, reason),
      do: run_callbacks(follower, [])

    :ok
  end

  defp run_callbacks(
         %{module: module, argument: argument, followed: followed} = follower,
         partitions
       ) do
    for partition <- followed -- partitions, do: run(module, :on_unfollow, partition, argument)
    for partition <- partitions -- followed, do: run(module, :on_follow, partition, argument)
    %{follower | followed: partitions}
  end

  defp run(module, callback, partition, argument) do
    apply(module, callback, [partition, argument])
  catch
    kind, reason ->
      Logger.warning(
        "#{inspect(module)}.#{callback}/2 failed for partition #{partition}: " <>
          Exception.format(kind, reason, __STACKTRACE__)
      )
  end
end
