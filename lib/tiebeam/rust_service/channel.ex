defmodule Tiebeam.RustService.Channel do
  @moduledoc false
  # The socket of a local instance, and the calls on it. Requests that arrive together are written
  # as one packet. Callers encode and decode their own terms, so the owner only routes bytes.

  alias Tiebeam.RustService.{Frame, Parts}

  # `calls` maps an id to `{alias, caller, function}`, and `queue` holds the unwritten frames as
  # `{id, :request | :signal, frame, size}`. `monitors` maps an id to the monitor of its caller.
  # For a caller on another node, both the alias and the caller are its `Proxy`. `version` is that
  # of the service's protocol, which has `parts` since 4.
  defstruct socket: nil,
            version: 2,
            calls: %{},
            monitors: %{},
            queue: :queue.new(),
            bytes: 0,
            parts: %Parts{}

  @type t :: %__MODULE__{}
  @type id :: pos_integer

  # A packet ends at this size, so that the service can work while the next one is written.
  @max_batch 8_192

  # Frames stay in the queue, where they can be cancelled, while the socket has this many bytes.
  @max_unwritten 8 * 1_048_576

  # Parts wait while the socket has this many bytes, which the next small call has to follow.
  @max_unwritten_parts 1_048_576

  # Maximum size of the queue, in bytes. Further calls fail with `:overloaded`.
  @max_queued 1_024 * 1_048_576

  # The memory that a queued frame takes besides its term, in bytes.
  @overhead 256

  @spec attach(t, port) :: t
  def attach(channel, socket) do
    # A smaller send buffer only costs throughput.
    _ = :inet.setopts(socket, sndbuf: 2 * 1_048_576)
    _ = :inet.setopts(socket, buffer: 65_536)
    activate(%{channel | socket: socket})
  end

  @doc "Lets the socket deliver more packets."
  @spec activate(t) :: t
  def activate(channel) do
    if channel.socket, do: :inet.setopts(channel.socket, active: 1_024)
    channel
  end

  @spec control(t, term) :: t
  def control(channel, message) do
    {frame, _size} = Frame.encode(:control, 0, message)
    if channel.socket, do: :gen_tcp.send(channel.socket, frame)
    channel
  end

  @doc "Queues a control message that may come in bursts, so that they share a write."
  @spec queue_control(t, term) :: t
  def queue_control(%{socket: nil} = channel, _message), do: channel

  def queue_control(channel, message),
    do: enqueue(channel, 0, :signal, Frame.encode(:control, 0, message))

  @spec request(t, id, {reference | pid, pid, atom}, Frame.encoded()) :: t
  def request(channel, _id, call, {_frame, size})
      when channel.bytes + channel.parts.bytes + size > @max_queued do
    fail(call, :overloaded)
    channel
  end

  def request(channel, id, call, frame) do
    channel = %{channel | calls: Map.put(channel.calls, id, call)}

    if channel.version >= 4 and Parts.large?(frame),
      do: %{channel | parts: Parts.put(channel.parts, id, frame)},
      else: enqueue(channel, id, :request, frame)
  end

  @doc "Queues demand or a cancellation. Cancelling a finished call closes its reply's handles."
  @spec signal(t, tuple) :: t
  def signal(channel, message)
      when is_map_key(channel.calls, elem(message, 1)) or
             (elem(message, 0) == :cancel and channel.socket != nil) do
    id = elem(message, 1)
    frame = Frame.encode(:call, id, message)

    cond do
      elem(message, 0) == :cancel ->
        channel |> enqueue(id, :signal, frame) |> forget(id)

      Parts.unsent?(channel.parts, id) ->
        update_in(channel.parts, &Parts.put_signal(&1, id, frame))

      true ->
        enqueue(channel, id, :signal, frame)
    end
  end

  def signal(channel, _message), do: channel

  @doc "Passes replies to their callers, up to the first other frame. Returns the rest."
  @spec deliver(t, [Frame.t()]) :: {t, [Frame.t()]}
  def deliver(channel, [{kind, id, term} | frames])
      when kind in [:call, :items] and is_map_key(channel.calls, id) do
    %{^id => {alias, _caller, _function}} = channel.calls
    send(alias, {alias, :encoded, term})
    deliver(if(kind == :call, do: forget(channel, id), else: channel), frames)
  end

  def deliver(channel, [{:part, id, part} | frames]) when is_map_key(channel.calls, id) do
    case Parts.join(channel.parts, id, part) do
      {nil, parts} -> deliver(%{channel | parts: parts}, frames)
      {{kind, term}, parts} -> deliver(%{channel | parts: parts}, [{kind, id, term} | frames])
    end
  end

  def deliver(channel, [{:part, _cancelled, _part} | frames]), do: deliver(channel, frames)
  def deliver(channel, frames), do: {channel, frames}

  @doc """
  Writes the queued frames, and then one part of a large one. Returns `:more` after a part, so that
  new calls can go before the next. The frames of a failed write stay queued.
  """
  @spec flush(t) :: {:done | :more | :full | :closed, t}
  def flush(%{bytes: 0, parts: %{bytes: 0}} = channel), do: {:done, channel}

  def flush(%{bytes: 0} = channel) do
    with :ok <- check_room(channel.socket, @max_unwritten_parts),
         {packet, parts} = Parts.take(channel.parts),
         :ok <- write(channel.socket, packet),
         do: {:more, %{channel | parts: parts}},
         else: (failure -> {failure, channel})
  end

  def flush(channel) do
    with :ok <- check_room(channel.socket, @max_unwritten),
         {batch, bytes, queue} = take(channel.queue, channel.calls, [], 0),
         :ok <- write(channel.socket, batch),
         do: flush(%{channel | queue: queue, bytes: channel.bytes - bytes}),
         else: (failure -> {failure, channel})
  end

  defp check_room(socket, max_unwritten) do
    case socket && :erlang.port_info(socket, :queue_size) do
      {:queue_size, size} -> if size < max_unwritten, do: :ok, else: :full
      _closed -> :closed
    end
  end

  defp write(socket, packet),
    do: with({:error, _reason} <- :gen_tcp.send(socket, packet), do: :closed)

  @doc """
  Drops cancelled requests from the queue, and monitors the callers of the other calls. Their
  monitors have the tag `{:caller, id}`.
  """
  @spec sweep(t) :: t
  def sweep(%{calls: calls, monitors: monitors} = channel) do
    monitors =
      for {id, {_alias, caller, _function}} <- calls,
          not is_map_key(monitors, id),
          into: monitors,
          do: {id, :erlang.monitor(:process, caller, tag: {:caller, id})}

    drop_requests(%{channel | monitors: monitors}, &(not is_map_key(calls, &1)))
  end

  @doc "Refuses the calls that have not been written, so that they go to another instance."
  @spec refuse_queued(t) :: t
  def refuse_queued(channel) do
    whole = for {id, :request, _frame, _size} <- :queue.to_list(channel.queue), do: id

    for id <- whole ++ Parts.unsent(channel.parts),
        call = channel.calls[id],
        reduce: drop_requests(channel, fn _id -> true end) do
      channel ->
        fail(call, :not_sent)
        forget(channel, id)
    end
  end

  @doc "Closes the socket without waiting for unwritten data. The written calls remain."
  @spec close(t) :: t
  def close(channel) do
    if channel.socket do
      _ = :inet.setopts(channel.socket, linger: {true, 0})
      :gen_tcp.close(channel.socket)
    end

    %{refuse_queued(channel) | socket: nil, queue: :queue.new(), bytes: 0}
  end

  @doc "Returns the names of the methods that have calls."
  @spec functions(t) :: [atom]
  def functions(channel), do: for({_id, call} <- channel.calls, uniq: true, do: elem(call, 2))

  @spec fail_all(t, term) :: :ok
  def fail_all(channel, reason), do: Enum.each(channel.calls, &fail(elem(&1, 1), reason))

  @spec fail({reference | pid, pid, atom}, term) :: term
  def fail({alias, _caller, _function}, reason), do: send(alias, {alias, :failed, reason})

  defp enqueue(channel, id, kind, {frame, size}) do
    queue = :queue.in({id, kind, frame, size + @overhead}, channel.queue)
    %{channel | queue: queue, bytes: channel.bytes + size + @overhead}
  end

  defp take(queue, calls, batch, bytes) do
    case bytes < @max_batch and :queue.out(queue) do
      {{:value, {id, kind, frame, size}}, queue} ->
        batch = if kind == :signal or is_map_key(calls, id), do: [batch | frame], else: batch
        take(queue, calls, batch, bytes + size)

      _full_or_empty ->
        {batch, bytes, queue}
    end
  end

  # Also drops the signals of those requests.
  defp drop_requests(channel, drop?) do
    frames = :queue.to_list(channel.queue)
    ids = for {id, :request, _frame, _size} <- frames, drop?.(id), into: MapSet.new(), do: id
    kept = Enum.reject(frames, &(elem(&1, 0) in ids))
    %{channel | queue: :queue.from_list(kept), bytes: Enum.reduce(kept, 0, &(elem(&1, 3) + &2))}
  end

  defp forget(channel, id) do
    {monitor, monitors} = Map.pop(channel.monitors, id)
    if monitor, do: Process.demonitor(monitor)
    {call, calls} = Map.pop(channel.calls, id)
    with {proxy, proxy, _function} <- call, do: send(proxy, :done)
    %{channel | calls: calls, monitors: monitors, parts: Parts.drop(channel.parts, id)}
  end
end
