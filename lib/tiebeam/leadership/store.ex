defmodule Tiebeam.Leadership.Store do
  @moduledoc false
  # Owns this node's durable Raft state. Persists writes in order, batching those that are queued,
  # and reports when they are on disk.
  #
  # It is a separate process because a write takes milliseconds. If it exits, the server also
  # restarts, from disk. If the server exits, its pending writes complete before the next server
  # loads.

  use GenServer

  require Logger

  alias Tiebeam.Native

  # Maximum number of writes per batch. Each has at most one message's entries, or a snapshot.
  @max_together 256

  # Number of attempts to open a locked store, and the retry delay in milliseconds. The VM closes
  # the store of a killed process shortly after its exit, and that of an older NIF build once it
  # is unreferenced. An in-flight write completes first, which can take seconds on a busy disk.
  @max_pauses 250
  @pause 20

  # The files of a store. Either one shows that a directory was used.
  @files ["leadership.redb", "leadership.log"]

  # The subdirectory for a non-distributed node.
  @nameless "nonode@nohost"

  @spec start_link({cluster :: atom, directory :: Path.t()}) :: GenServer.on_start()
  def start_link({cluster, directory}),
    do: GenServer.start_link(__MODULE__, directory, name: process(cluster))

  @spec process(cluster :: atom) :: atom
  def process(cluster), do: Module.concat(cluster, Store)

  @doc """
  Opens the store for a new core, after the previous core's pending writes. Any later writes from
  that core are dropped. `fresh` is the member id to use if the store is empty.
  """
  @spec load(atom, node, String.t(), non_neg_integer) ::
          {:ok, life :: reference, Native.loaded()} | {:error, String.t()}
  def load(process, node, cluster, fresh),
    do: GenServer.call(process, {:load, node, cluster, fresh}, :infinity)

  @doc """
  Writes asynchronously. The caller receives `{:tiebeam_store, life, result}`, where `result` is
  `{:persisted, token}` or `{:unpersisted, why}`.
  """
  @spec write(atom, reference, non_neg_integer, Native.pending()) :: :ok
  def write(process, life, token, pending) do
    send(process, {:write, self(), life, token, pending})
    :ok
  end

  @impl true
  def init(directory) do
    # Keepalives wait for their writes, so a busy VM must not delay these.
    Process.flag(:priority, :high)
    {:ok, %{directory: directory, store: nil, life: nil}}
  end

  @impl true
  def handle_call({:load, node, cluster, fresh}, from, state) do
    # The file is opened exclusively, so close the current store first.
    if state.store, do: use_store(state.store, &Native.store_close/1)
    open = {:open, from, Atom.to_string(node), cluster, fresh, @max_pauses}
    {:noreply, %{state | store: nil, life: nil}, {:continue, open}}
  end

  @impl true
  def handle_continue({:open, from, node, cluster, fresh, left}, state) do
    case open(state.directory, node, cluster, fresh) do
      {:ok, {store, loaded}} ->
        for warning <- Native.store_warnings(store), do: Logger.warning(warning)
        life = make_ref()
        GenServer.reply(from, {:ok, life, loaded})
        {:noreply, %{state | store: store, life: life}}

      {:error, {:in_use, _why}} when left > 0 ->
        :erlang.garbage_collect()
        Process.sleep(@pause)
        {:noreply, state, {:continue, {:open, from, node, cluster, fresh, left - 1}}}

      {:error, {_kind, why}} ->
        GenServer.reply(from, {:error, why})
        {:noreply, state}
    end
  end

  # A non-distributed node uses a subdirectory, which leaves the directory free for when it gets a
  # name. Data that older releases wrote to the directory itself stays there.
  defp open(directory, @nameless = node, cluster, fresh) do
    own = Path.join(directory, node)

    if File.dir?(own) or not used?(directory) do
      Native.store_open(own, node, cluster, fresh)
    else
      with {:error, {:foreign, _why}} <- Native.store_open(directory, node, cluster, fresh),
           do: Native.store_open(own, node, cluster, fresh)
    end
  end

  defp open(directory, node, cluster, fresh) do
    nameless = Path.join(directory, @nameless)

    if File.dir?(nameless) and not used?(directory) do
      Logger.warning(
        "#{node} is starting with an empty store in #{directory}; data written without a " <>
          "node name is in #{nameless}, which only a non-distributed node reads"
      )
    end

    Native.store_open(directory, node, cluster, fresh)
  end

  defp used?(directory), do: Enum.any?(@files, &File.exists?(Path.join(directory, &1)))

  @impl true
  def handle_info({:write, server, life, token, pending}, %{life: life} = state) do
    {token, pending} = together(life, token, [pending], @max_together - 1)

    case use_store(state.store, &Native.store_write(&1, Enum.reverse(pending))) do
      {:ok, _count} ->
        send(server, {:tiebeam_store, life, {:persisted, token}})
        {:noreply, state}

      {:error, why} ->
        # The core stops and sends no more writes. Those in flight are ignored, because the store
        # would reject them.
        send(server, {:tiebeam_store, life, {:unpersisted, why}})
        {:noreply, %{state | life: nil}}

      # The server is about to create a new core, which reloads from disk. These writes were never
      # acknowledged.
      :earlier_library ->
        {:noreply, %{state | life: nil}}
    end
  end

  # Writes of an earlier core, or after a failure.
  def handle_info(_message, state), do: {:noreply, state}

  # The NIF rejects a store that an older build opened. Crashing would keep that store locked,
  # because the exit reason references it from the heaps of the supervisor and the logger.
  defp use_store(store, fun) do
    fun.(store)
  rescue
    error in ArgumentError ->
      if Native.current?(store), do: reraise(error, __STACKTRACE__), else: :earlier_library
  end

  defp together(_life, token, pending, 0), do: {token, pending}

  defp together(life, token, pending, left) do
    receive do
      {:write, _server, ^life, token, more} -> together(life, token, [more | pending], left - 1)
    after
      0 -> {token, pending}
    end
  end
end
