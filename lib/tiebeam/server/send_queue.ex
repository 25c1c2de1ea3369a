defmodule Tiebeam.Server.SendQueue do
  @moduledoc false
  # Sends the server's messages in order, without blocking it, also while a connection is busy.
  #
  # Senders on a busy connection are suspended, and compete for its buffer whenever that drains.
  # The queue's process does not: with `:async_dist`, its messages go straight behind those in the
  # buffer. The VM sets no limit to that, so they count here until an ordinary send has got through.
  # Before OTP 25.3, the process competes, at a high priority.

  use GenServer

  alias Tiebeam.Server.Reporter

  # Maximum size of the messages that wait for one node, in bytes: seconds of traffic. Further ones
  # are dropped, which the core tolerates.
  @max_bytes 8 * 1024 * 1024

  # Memory used by a message beside its payload, in bytes.
  @overhead 256

  @typedoc "The queue of each node whose connection has been busy, and its counters."
  @type t :: %{node => {pid, bytes_and_drops :: :atomics.atomics_ref()}}

  @doc "Sends a message of about `size` bytes, unless its node is not connected."
  @spec send(t, {atom, node}, message :: term, size :: non_neg_integer, Reporter.t()) ::
          {:ok, t} | :noconnect
  def send(queues, {_name, node} = to, message, size, reporter) do
    case if(idle?(queues[node]), do: :erlang.send(to, message, [:noconnect, :nosuspend])) do
      :ok ->
        {:ok, queues}

      :noconnect ->
        :noconnect

      _busy ->
        {pid, counters} = queue = running(queues[node])

        if :atomics.get(counters, 1) < @max_bytes do
          :atomics.add(counters, 1, size + @overhead)
          Kernel.send(pid, {:send, to, message, size + @overhead})
        else
          if :atomics.add_get(counters, 2, 1) == 1, do: log_overflow(reporter, node)
        end

        {:ok, Map.put(queues, node, queue)}
    end
  end

  @doc "Drops the queue of a disconnected node. Its messages must not reach the next connection."
  @spec forget(t, node) :: t
  def forget(queues, node) do
    {queue, queues} = Map.pop(queues, node)
    with {pid, _counters} <- queue, do: Process.exit(pid, :kill)
    queues
  end

  defp idle?(nil), do: true
  defp idle?({_pid, counters}), do: :atomics.get(counters, 1) == 0

  defp running(queue) do
    if queue != nil and Process.alive?(elem(queue, 0)) do
      queue
    else
      counters = :atomics.new(2, [])
      options = [priority: :high, message_queue_data: :off_heap]
      {:proc_lib.spawn_opt(__MODULE__, :init, [{self(), counters}], options), counters}
    end
  end

  defp log_overflow(reporter, node) do
    Reporter.log(
      reporter,
      :warning,
      "#{inspect(reporter.cluster)}: dropping cluster messages for #{node}: " <>
        "#{div(@max_bytes, 1024 * 1024)} MiB are waiting for it to read its connection"
    )
  end

  # `unconfirmed` is the size of the messages since the last probe, or `nil` without a probe.
  @impl true
  @spec init({server :: pid, :atomics.atomics_ref()}) :: no_return
  def init({server, counters}) do
    # A link would discard a stopping server's last messages.
    Process.monitor(server)
    state = %{counters: counters, async?: enable_async(), unconfirmed: nil}
    :gen_server.enter_loop(__MODULE__, [hibernate_after: 1_000], state)
  end

  # Dialyzer does not know the flag on releases without it.
  @dialyzer {:nowarn_function, enable_async: 0, await_room: 1}
  defp enable_async do
    :erlang.process_flag(:async_dist, true)
    true
  rescue
    ArgumentError -> false
  end

  @impl true
  def handle_info({:send, {_name, node} = to, message, size}, state) do
    :erlang.send(to, message, [:noconnect])

    cond do
      not state.async? -> {:noreply, release(state, size)}
      state.unconfirmed == nil -> {:noreply, probe(state, node, size)}
      true -> {:noreply, %{state | unconfirmed: state.unconfirmed + size}}
    end
  end

  def handle_info({{:probed, node, size}, _monitor, :process, _probe, _reason}, state) do
    case release(state, size) do
      %{unconfirmed: 0} -> {:noreply, %{state | unconfirmed: nil}}
      %{unconfirmed: size} -> {:noreply, probe(state, node, size)}
    end
  end

  def handle_info({:DOWN, _monitor, :process, _server, _reason}, state),
    do: {:stop, :normal, state}

  # Its exit shows that the connection has had room.
  defp probe(state, node, size) do
    options = [priority: :high, monitor: [tag: {:probed, node, size}]]
    :erlang.spawn_opt(__MODULE__, :await_room, [node], options)
    %{state | unconfirmed: 0}
  end

  @doc false
  @spec await_room(node) :: :ok | :noconnect
  def await_room(node) do
    # The VM's default may be `true`.
    :erlang.process_flag(:async_dist, false)
    :erlang.send({:"$tiebeam_unused", node}, :probe, [:noconnect])
  end

  defp release(%{counters: counters} = state, size) do
    # The next overflow is logged again.
    if :atomics.sub_get(counters, 1, size) == 0, do: :atomics.put(counters, 2, 0)
    state
  end
end
