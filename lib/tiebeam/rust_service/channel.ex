defmodule Tiebeam.RustService.Channel do
  @moduledoc false
  # The socket of a local instance, and the calls on it. Requests that arrive together are written
  # as one packet. Callers encode and decode their own terms, so the owner only routes bytes.

  alias Tiebeam.RustService.Channel.{Admission, Frame, Uploads}

  require Uploads

  # `calls` maps an id to `{alias, caller, function}`, and `monitors` to the monitor of its caller.
  # For a caller on another node, both the alias and the caller are its `Proxy`. `parts` maps an id
  # to its incomplete reply, as `{kind, parts, missing size}`.
  #
  # A request passes `admission`, and then enters `uploads` if it is large, or else `queue`.
  #
  # `queue` holds the unwritten frames as `{id, :request | :signal, frame, size}`. The socket takes
  # at least `room` more bytes. `node` is the name of this node that the service knows.
  defstruct socket: nil,
            node: nil,
            max_calls: nil,
            accepting?: false,
            sweep?: false,
            calls: %{},
            monitors: %{},
            parts: %{},
            queue: :queue.new(),
            bytes: 0,
            room: 0,
            admission: %Admission{},
            uploads: %Uploads{}

  @type t :: %__MODULE__{}
  @type id :: pos_integer
  @type call :: {reference | pid, pid, atom}

  # A packet ends at this size, so that the service can work while the next one is written.
  @max_batch 8_192

  # Frames stay in the queue, where they can be cancelled, while the socket has this many bytes.
  @max_unwritten 8 * 1_048_576

  # Maximum size of the queue, in bytes. Further calls fail with `:overloaded`.
  @max_queued 1_024 * 1_048_576

  # The memory that a queued frame takes besides its term, in bytes.
  @overhead 256

  # Callers are monitored after at most this many milliseconds, so short calls need no monitor.
  @sweep_delay 100

  # These methods close handles, which `:max_calls` must not prevent. They skip the admission.
  @builtins [:"$close", :"$give_away", :"$count"]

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

  @doc "Starts to accept requests."
  @spec accept(t) :: t
  def accept(channel), do: announce(%{channel | accepting?: true})

  # Handles contain this pid, whose encoding changes when distribution starts or stops.
  defp announce(channel), do: control(%{channel | node: node()}, {:owner, self()})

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

  @doc "Queues a request. The owner later gets `:sweep`, for `sweep/1`."
  @spec request(t, id, call, Frame.encoded()) :: t
  def request(%{accepting?: false} = channel, _id, call, _frame),
    do: refuse(channel, call, :not_sent)

  def request(channel, id, call, frame) when channel.node != node(),
    do: request(announce(channel), id, call, frame)

  def request(%{sweep?: false} = channel, id, call, frame),
    do: request(schedule_sweep(channel), id, call, frame)

  def request(channel, id, {_alias, _caller, function} = call, {_binaries, size} = frame) do
    {verdict, admission} =
      cond do
        unwritten(channel) + size > @max_queued -> {:overloaded, channel.admission}
        function in @builtins -> {:exempt, channel.admission}
        true -> Admission.put(channel.admission, id, function, frame, channel.max_calls)
      end

    accepted = %{channel | calls: Map.put(channel.calls, id, call), admission: admission}

    case verdict do
      :overloaded -> refuse(channel, call, :overloaded)
      :exempt -> enqueue(accepted, id, :request, frame)
      :held -> accepted
      admitted -> transmit(accepted, admitted)
    end
  end

  @doc "Returns the size of the frames that wait in the VM."
  @spec unwritten(t) :: non_neg_integer
  def unwritten(channel), do: channel.admission.bytes + channel.uploads.bytes + channel.bytes

  @doc "Records that the service has started a call, which may admit further ones."
  @spec started(t, id) :: t
  def started(channel, id) when is_map_key(channel.admission.unstarted, id) do
    {_alias, _caller, function} = channel.calls[id]
    admit(channel, function, Admission.started(channel.admission, id, function))
  end

  def started(channel, _cancelled), do: channel

  defp uploaded(channel, id) do
    {_alias, _caller, function} = channel.calls[id]
    admit(channel, function, Admission.uploaded(channel.admission, function))
  end

  # Stores a changed admission, and transmits the method's requests that it now admits.
  defp admit(channel, function, admission) do
    case Admission.take(admission, function) do
      nil ->
        %{channel | admission: admission}

      {admitted, admission} ->
        channel = transmit(%{channel | admission: admission}, admitted)
        admit(channel, function, channel.admission)
    end
  end

  defp transmit(channel, {id, {_binaries, size} = frame, signals, report?}) do
    channel =
      cond do
        not report? ->
          enqueue(channel, id, :request, frame)

        Uploads.is_large(size) ->
          %{channel | uploads: Uploads.put(channel.uploads, id, frame)}

        true ->
          enqueue(channel, id, :request, Frame.report_start(frame))
      end

    enqueue_signals(channel, id, signals)
  end

  @doc "Queues demand or a cancellation. Cancelling a finished call closes its reply's handles."
  @spec signal(t, tuple) :: t
  def signal(channel, message)
      when is_map_key(channel.calls, elem(message, 1)) or
             (elem(message, 0) == :cancel and channel.socket != nil) do
    id = elem(message, 1)
    frame = Frame.encode(:call, id, message)

    if elem(message, 0) == :cancel,
      do: channel |> enqueue(id, :signal, frame) |> forget(id) |> schedule_sweep(),
      else: enqueue_signals(channel, id, [frame])
  end

  def signal(channel, _message), do: channel

  # A signal follows its request, wherever that waits.
  defp enqueue_signals(channel, id, frames) do
    for frame <- frames, reduce: channel do
      channel when is_map_key(channel.admission.held, id) ->
        update_in(channel.admission, &Admission.put_signal(&1, id, frame))

      channel when is_map_key(channel.uploads.unsent, id) ->
        update_in(channel.uploads, &Uploads.put_signal(&1, id, frame))

      channel ->
        enqueue(channel, id, :signal, frame)
    end
  end

  @doc "Passes a reply to its caller, unless that has cancelled. Returns `nil` for other frames."
  @spec deliver(t, Frame.t()) :: t | nil
  def deliver(channel, {kind, id, term}) when kind in [:call, :items, :part] do
    case channel.calls do
      %{^id => _call} when kind == :part ->
        join(channel, id, term)

      %{^id => {alias, _caller, _function}} ->
        send(alias, {alias, :encoded, term})
        if kind == :call, do: forget(channel, id), else: channel

      _cancelled ->
        channel
    end
  end

  def deliver(_channel, _frame), do: nil

  defp join(channel, id, part) do
    {{kind, term, missing}, parts} =
      case Map.pop(channel.parts, id) do
        {nil, parts} -> {Frame.first_part(part), parts}
        {{kind, term, missing}, parts} -> {{kind, [term, part], missing - byte_size(part)}, parts}
      end

    if missing > 0,
      do: %{channel | parts: Map.put(parts, id, {kind, term, missing})},
      else: deliver(%{channel | parts: parts}, {kind, id, term})
  end

  @doc """
  Writes the queued frames, and then the parts for which the service is ready. The frames of a
  failed write stay queued.
  """
  @spec flush(t) :: {:idle | :written | :full | :closed, t}
  def flush(channel), do: flush(channel, :idle)

  defp flush(%{bytes: 0, uploads: %{bytes: 0}} = channel, status), do: {status, channel}
  defp flush(%{socket: nil} = channel, _status), do: {:closed, channel}

  defp flush(%{bytes: 0} = channel, status) do
    with {packet, id, uploads} <- Uploads.take(channel.uploads),
         :ok <- :gen_tcp.send(channel.socket, packet) do
      channel = %{channel | uploads: uploads}
      flush(if(id, do: uploaded(channel, id), else: channel), status)
    else
      nil -> {status, channel}
      {:error, _reason} -> {:closed, channel}
    end
  end

  defp flush(%{room: room} = channel, status) when room <= 0 do
    case :erlang.port_info(channel.socket, :queue_size) do
      {:queue_size, size} when size >= @max_unwritten -> {:full, channel}
      {:queue_size, size} -> flush(%{channel | room: @max_unwritten - size}, status)
      :undefined -> {:closed, channel}
    end
  end

  defp flush(%{bytes: bytes, room: room} = channel, _status) do
    {batch, size, queue} = take(channel.queue, channel.calls, [], 0)

    case :gen_tcp.send(channel.socket, batch) do
      :ok -> flush(%{channel | queue: queue, bytes: bytes - size, room: room - size}, :written)
      {:error, _reason} -> {:closed, channel}
    end
  end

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

    drop_requests(%{channel | monitors: monitors, sweep?: false}, &(not is_map_key(calls, &1)))
  end

  defp schedule_sweep(channel) do
    unless channel.sweep?, do: Process.send_after(self(), :sweep, @sweep_delay)
    %{channel | sweep?: true}
  end

  @doc "Refuses the calls that have not been written, so that they go to another instance."
  @spec refuse_queued(t) :: t
  def refuse_queued(channel) do
    whole = for {id, :request, _frame, _size} <- :queue.to_list(channel.queue), do: id

    # The held ones come first, because forgetting the others would admit them.
    for id <- Map.keys(channel.admission.held) ++ whole ++ Map.keys(channel.uploads.unsent),
        call = channel.calls[id],
        reduce: drop_requests(%{channel | uploads: %Uploads{}}, fn _id -> true end) do
      channel -> channel |> refuse(call, :not_sent) |> forget(id)
    end
  end

  @doc """
  Like `refuse_queued/1`, for a service that has failed. A request that is partly written remains,
  because its size may be the cause, and would then kill one instance after another.
  """
  @spec abort(t) :: t
  def abort(%{uploads: uploads} = channel),
    do: refuse_queued(%{channel | uploads: Uploads.drop(uploads, uploads.partial)})

  @doc "Closes the socket without waiting for unwritten data. The written calls remain."
  @spec close(t) :: t
  def close(channel) do
    if channel.socket do
      _ = :inet.setopts(channel.socket, linger: {true, 0})
      :gen_tcp.close(channel.socket)
    end

    %{abort(channel) | socket: nil, queue: :queue.new(), bytes: 0}
  end

  @doc "Returns the names of the methods that have calls."
  @spec functions(t) :: [atom]
  def functions(channel), do: for({_id, call} <- channel.calls, uniq: true, do: elem(call, 2))

  @spec fail_all(t, term) :: :ok
  def fail_all(channel, reason),
    do: Enum.each(channel.calls, &refuse(channel, elem(&1, 1), reason))

  defp refuse(channel, {alias, _caller, _function}, reason) do
    send(alias, {alias, :failed, reason})
    channel
  end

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

  defp forget(channel, id) when is_map_key(channel.calls, id) do
    {{_alias, _caller, function} = call, calls} = Map.pop!(channel.calls, id)
    with {proxy, proxy, _function} <- call, do: send(proxy, :done)
    with %{^id => monitor} <- channel.monitors, do: Process.demonitor(monitor)

    channel = %{
      channel
      | calls: calls,
        monitors: Map.delete(channel.monitors, id),
        parts: Map.delete(channel.parts, id),
        uploads: Uploads.drop(channel.uploads, id)
    }

    admit(channel, function, Admission.drop(channel.admission, id, function))
  end

  defp forget(channel, _finished), do: channel
end
