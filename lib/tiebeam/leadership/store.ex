defmodule Tiebeam.Leadership.Store do
  @moduledoc false
  # The process with the disk of this node's part in the group. It makes writes durable in order, waiting writes together, and reports
  # when they are on disk.
  #
  # It is separate because a write takes milliseconds. If it ends, the server ends as well and restarts from the disk. If the server ends,
  # its pending writes are made before the next server reads.

  use GenServer

  require Logger

  alias Tiebeam.Native

  # The number of writes that are made together; each has at most a message of entries, or a snapshot.
  @max_together 256

  # The number of attempts to open the disk while it is in use, and the pause between them in milliseconds. The VM closes the disk of a
  # killed process a moment after its end, and the disk of an earlier build of the native library once nothing refers to it any more. A
  # write that is under way ends first, which takes seconds on a busy disk.
  @max_pauses 250
  @pause 20

  # The files of a store. Either one shows that a directory was used.
  @files ["leadership.redb", "leadership.log"]

  # The folder of a node without a name.
  @nameless "nonode@nohost"

  @spec start_link({cluster :: atom, directory :: Path.t()}) :: GenServer.on_start()
  def start_link({cluster, directory}),
    do: GenServer.start_link(__MODULE__, directory, name: process(cluster))

  @spec process(cluster :: atom) :: atom
  def process(cluster), do: Module.concat(cluster, Store)

  @doc """
  Opens the disk for a new core, after all writes of an earlier one. `fresh` is the node's identity if the disk is empty. Later writes of
  earlier cores are dropped.
  """
  @spec load(atom, node, String.t(), non_neg_integer) ::
          {:ok, life :: reference, Native.loaded()} | {:error, String.t()}
  def load(process, node, cluster, fresh),
    do: GenServer.call(process, {:load, node, cluster, fresh}, :infinity)

  @doc "Returns at once. The caller then gets `{:tiebeam_store, life, {:persisted, token} | {:unpersisted, why}}`."
  @spec write(atom, reference, non_neg_integer, Native.pending()) :: :ok
  def write(process, life, token, pending) do
    send(process, {:write, self(), life, token, pending})
    :ok
  end

  @impl true
  def init(directory), do: {:ok, %{directory: directory, store: nil, life: nil}}

  @impl true
  def handle_call({:load, node, cluster, fresh}, from, state) do
    # The file can be opened only once, so the present store is closed first.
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

  # A node without a name has a folder of its own, because the directory is for the node that it becomes. Earlier releases had its data in
  # the directory itself, and there it stays.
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
        "#{node} begins with an empty disk in #{directory}. What this node kept there while it had no name is in #{nameless}, and " <>
          "only a node without a name reads it."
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
        # The core stops, so it sends no more writes. Writes that are already under way are ignored: the
        # store would refuse them.
        send(server, {:tiebeam_store, life, {:unpersisted, why}})
        {:noreply, %{state | life: nil}}

      # The server is about to make a new core, which reads the disk. Nobody was told that these writes were durable.
      :earlier_library ->
        {:noreply, %{state | life: nil}}
    end
  end

  # Writes of an earlier core, or after a failure.
  def handle_info(_message, state), do: {:noreply, state}

  # The library refuses a disk that an earlier build of it opened. A crash would leave that disk locked: the reason refers to it, in the
  # memory of the supervisor and of the logger.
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
