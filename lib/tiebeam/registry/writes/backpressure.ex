defmodule Tiebeam.Registry.Writes.Backpressure do
  @moduledoc false
  # Calls the cluster server without flooding its mailbox, which also receives probes and Raft
  # messages. While that is long, requests queue in this process, which forwards them in batches.
  # Each has a blocked caller, so the VM's process limit bounds the queue.

  use GenServer

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.Table

  # Length of the server's mailbox beyond which requests are queued: a few milliseconds of work.
  @max_mailbox 1_024

  @batch 256

  # The indexes of the counters in the table's `:process` row. Each holds the length of the mailbox
  # at the last `report/1`, plus the requests of its kind since then.
  @change_counter 2
  @settle_counter 3

  # Polling interval in milliseconds, and maximum number of polls, while the server restarts.
  @backoff 10
  @max_polls 500

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster) do
    GenServer.start_link(__MODULE__, 0,
      name: :ets.lookup_element(cluster, :backpressure, 2),
      spawn_opt: [message_queue_data: :off_heap]
    )
  end

  @doc """
  Calls the server without a timeout, since a request takes effect even if its caller gives up.

  - `:retries` - how often the request is sent to the successor of a server that exits. The default
    is 1, because the request may be the cause.
  - `:instance` - raises instead of calling another instance of the cluster.
  """
  @spec call(Tiebeam.name(), request :: term, keyword) :: term
  def call(cluster, request, options \\ []),
    do: call(cluster, gate(cluster), request, options[:retries] || 1, options[:instance])

  defp call(cluster, {name, counters} = gate, request, retries, instance) do
    server = Process.whereis(name) || await_server(cluster, gate, @max_polls)
    Table.ensure_instance!(cluster, instance)

    try do
      if room?(counters, request),
        do: GenServer.call(server, request, :infinity),
        else: enqueue(cluster, server, request)
    catch
      :exit, _reason when retries > 0 and is_pid(server) ->
        await_server(cluster, gate, @max_polls)
        call(cluster, gate, request, retries - 1, instance)
    end
  end

  # Reads send `:settle`. It is cheap and has its own allowance, so it overtakes queued changes.
  defp room?(counters, :settle),
    do: :atomics.add_get(counters, @settle_counter, 1) <= 3 * @max_mailbox

  defp room?(counters, _request),
    do: :atomics.add_get(counters, @change_counter, 1) <= @max_mailbox

  defp gate(cluster) do
    case Table.read(cluster, fn -> :ets.lookup(cluster, :process) end) do
      [{:process, name, counters}] -> {name, counters}
      [] -> Table.no_cluster!(cluster, [])
    end
  end

  defp await_server(_cluster, {name, _counters}, 0), do: name

  defp await_server(cluster, {name, _counters} = gate, polls) do
    Process.sleep(@backoff)
    server = Process.whereis(name)
    # A restarted cluster lacks the entries that the request builds on.
    if gate(cluster) != gate, do: Table.instance_stopped!(cluster)
    server || await_server(cluster, gate, polls - 1)
  end

  defp enqueue(cluster, server, request) do
    queue = :ets.lookup_element(cluster, :backpressure, 2)
    tag = Process.monitor(server)
    # With one reference in all messages, the VM skips the caller's older ones.
    queued = :erlang.monitor(:process, queue, tag: tag)
    GenServer.cast(queue, {server, gen_call({self(), tag}, request)})
    result = await(tag, :infinity)
    Enum.each([tag, queued], &Process.demonitor/1)
    flush(tag)

    case result do
      {:ok, reply} -> reply
      {:down, reason} -> exit({reason, {__MODULE__, :call, [cluster, request]}})
    end
  end

  defp await(tag, timeout) do
    receive do
      {^tag, reply} -> {:ok, reply}
      {:DOWN, ^tag, :process, _server, reason} -> {:down, reason}
      {^tag, _monitor, :process, _queue, reason} -> {:down, reason}
    after
      timeout -> nil
    end
  end

  defp flush(tag), do: await(tag, 0) && flush(tag)

  @doc "Publishes the length of the calling server's mailbox. Callers add their requests to it."
  @spec report(:atomics.atomics_ref()) :: :ok
  def report(counters) do
    {:message_queue_len, length} = Process.info(self(), :message_queue_len)
    :atomics.put(counters, @change_counter, length)
    :atomics.put(counters, @settle_counter, length)
  end

  @impl true
  def init(forwarded) do
    # Otherwise each batch would wait for a turn behind all the callers.
    Process.flag(:priority, :high)
    {:ok, forwarded}
  end

  @impl true
  def handle_cast({server, message}, forwarded) do
    Table.if_running(:ok, fn ->
      send(server, message)
      if forwarded == 0, do: GenServer.call(server, :settle, :infinity)
    end)

    {:noreply, rem(forwarded + 1, @batch)}
  end
end
