defmodule Tiebeam.RustService.Client.Call do
  @moduledoc false
  # One attempt at a call, over any transport. Runs in the calling process, which is never
  # suspended. The protocol is described in `tiebeam_node/src/service/dispatcher.rs`.

  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Net.Relay
  alias Tiebeam.RustService.{Exit, Router, Rows}
  alias Tiebeam.RustService.Channel.Frame
  alias Tiebeam.RustService.Client.{Request, StreamBuffer}
  alias Tiebeam.RustService.Handle.Collector
  alias Tiebeam.RustService.Router.Route
  alias Tiebeam.RustService.Rows.Structs

  # A stream. Signals go through `:via`: the owner of the channel, or a relay. Replies go to
  # `:alias`, which belongs to `:buffer`.
  @type t :: %{alias: reference, id: pos_integer | reference, via: pid, buffer: pid}

  # The limit of a Rust node for an incoming message, and the bytes kept for its header.
  @max_bytes 256 * 1_048_576
  @header 4_096

  # A monitor doubles the signals of a remote call, so only one that lasts this many milliseconds
  # sets one.
  @unmonitored_time 50

  @doc "Makes a call that has a single reply."
  @spec run(Route.t(), Request.t(), Router.deadline()) :: Router.result()
  def run(%Route{channel: nil} = route, request, deadline),
    do: FencedCall.run(fn -> run_remote(route, request, deadline) end)

  def run(route, request, deadline),
    do: run_local(route, request.function, request.arguments, request.metadata, deadline)

  defp run_remote(route, request, deadline) do
    alias = :erlang.alias()
    call = %{alias: alias, id: alias, via: nil}

    with :ok <- send_request(route, call, request, :call, deadline),
         {:failed, :timeout} <- await(alias, min(Router.remaining(deadline), @unmonitored_time)) do
      call = with_relay(call, route)
      result = await(alias, Router.remaining(deadline))
      finish(route, call, alias, accept(result, route, request.arguments, deadline))
    else
      result -> finish(route, call, alias, accept(result, route, request.arguments, deadline))
    end
  end

  @doc "Like `run/3`, for a route that has a channel."
  @spec run_local(Route.t(), atom, [term], map, Router.deadline()) :: Router.result()
  def run_local(route, function, arguments, metadata, deadline) do
    as_given = {arguments, arguments}

    case Rows.pack(route, function, arguments) do
      nil ->
        run_local(route, {:rows, :reply}, function, as_given, metadata, deadline)

      rows ->
        # The method has not run. The error must describe the caller's own terms. The service
        # decodes a request without rows before it queues it, so the error does not wait twice.
        with {:failed, :bad_rows} <-
               run_local(route, {:rows, :both}, function, {rows, arguments}, metadata, deadline),
             do: run_local(route, :request, function, as_given, metadata, deadline)
    end
  end

  defp run_local(%Route{channel: owner} = route, kind, function, terms, metadata, deadline) do
    {sent, arguments} = terms
    id = System.unique_integer([:positive])
    {_bytes, size} = frame = encode(kind, id, function, sent, metadata)

    with :ok <- check_size(size) do
      timeout = Router.remaining(deadline)
      reply = FencedCall.run(fn -> exchange(owner, id, function, frame, timeout) end)
      result = reply |> decode(route.service) |> accept(route, arguments, deadline)
      if abandoned?(result), do: cancel(%{id: id, via: owner}, 0)
      result
    end
  end

  # The alias is created here and passed on by itself, so that receives skip older messages.
  defp exchange(owner, id, function, frame, timeout) do
    alias = :erlang.monitor(:process, owner, alias: :reply_demonitor)
    send(owner, {:request, id, {alias, self(), function}, frame})

    with {:failed, :timeout} = failure <- receive_reply(alias, timeout) do
      Process.demonitor(alias, [:flush])
      flush(alias)
      failure
    end
  end

  @doc """
  Starts a stream, and waits for its first reply. Returns a failure, or `{:opened, {call, reply}}`
  with a call that the caller must `close/2`.
  """
  @spec open(Route.t(), Request.t(), pos_integer, Router.deadline()) :: Router.result()
  def open(route, request, demand, deadline) do
    {buffer, call} = StreamBuffer.start(fn -> new_stream(route) end)
    call = Map.put(call, :buffer, buffer)

    first =
      with :ok <- send_request(route, call, request, :batches, deadline) do
        demand(call, demand)
        next(call, Router.remaining(deadline))
      end

    if match?({:failed, _reason}, first) do
      if abandoned?(first), do: cancel(call, 0)
      release_stream(call)
      first
    else
      {:opened, {call, first}}
    end
  end

  @spec demand(t, pos_integer) :: term
  def demand(call, count), do: send(call.via, {:signal, {:demand, call.id, count}})

  @doc "Waits for the next reply of a stream."
  @spec next(t, timeout) :: Router.result()
  def next(call, timeout) do
    case StreamBuffer.next(call.buffer, timeout) do
      {:ok, {_alias, tag, value}} -> decode({tag, value})
      {:ok, {:DOWN, _alias, :process, _owner, reason}} -> owner_exited(reason)
      failure -> failure
    end
  end

  defp await(alias, timeout), do: alias |> receive_reply(timeout) |> decode()

  defp receive_reply(alias, timeout) do
    receive do
      {^alias, tag, value} -> {tag, value}
      {:DOWN, ^alias, :process, _owner, reason} -> owner_exited(reason)
    after
      timeout -> {:failed, :timeout}
    end
  end

  defp owner_exited(:noproc), do: {:failed, :not_sent}
  defp owner_exited({:shutdown, %Exit{}}), do: {:failed, :not_sent}
  defp owner_exited(reason), do: {:failed, {:down, reason}}

  @doc """
  Cancels a stream, and drops its remaining replies. The service closes the handles that are not
  in the first `kept` items.
  """
  @spec close(t, non_neg_integer) :: :ok
  def close(call, kept) do
    cancel(call, kept)
    release_stream(call)
  end

  defp release_stream(call) do
    if is_reference(call.id), do: send(call.via, :done)
    StreamBuffer.stop(call.buffer)
    :ok
  end

  @doc "Turns a reply or an item that has an incomplete struct into a failure."
  @spec check(Router.result()) :: Router.result()
  def check({:failed, _reason} = failure), do: failure

  def check({_tag, value} = result) do
    case Structs.check(value) do
      {:error, message} -> {:failed, {:bad_reply, message}}
      _valid -> result
    end
  end

  @doc "Like `check/1`, and has the new handles garbage collected if the service asks for it."
  @spec accept(Router.result(), Route.t(), Collector.arguments(), Router.deadline()) ::
          Router.result()
  def accept({:failed, _reason} = failure, _route, _arguments, _deadline), do: failure
  def accept({:checked, value}, _route, _arguments, _deadline), do: {:ok, value}

  def accept({tag, value} = result, route, arguments, deadline) do
    case Structs.check(value) do
      :ok ->
        result

      :unguarded ->
        target = route.channel || route.dispatcher
        {value, messages} = Collector.adopt(value, arguments, target)

        # After a disconnect, the handles are closed, but the call has succeeded.
        if Enum.any?(messages, &(send_remote(target, &1, deadline) == {:failed, :timeout})),
          do: {:failed, {:bad_reply, "timed out adopting its handles: the connection is busy"}},
          else: {tag, value}

      {:error, message} ->
        {:failed, {:bad_reply, message}}
    end
  end

  defp with_relay(call, route),
    do: %{call | via: call.via || Relay.start(route.dispatcher, call.alias, call.alias)}

  defp new_stream(%Route{channel: nil} = route) do
    alias = :erlang.alias()
    with_relay(%{alias: alias, id: alias, via: nil}, route)
  end

  defp new_stream(%Route{channel: owner}) do
    alias = :erlang.monitor(:process, owner, alias: :demonitor)
    %{alias: alias, id: System.unique_integer([:positive]), via: owner}
  end

  defp send_request(%Route{channel: nil} = route, call, request, kind, deadline) do
    message = {kind, call.id, self(), request.function, request.arguments, request.metadata}

    with :ok <- check_size(:erlang.external_size(message)),
         do: send_remote(route.dispatcher, message, deadline)
  end

  defp send_request(%Route{channel: owner}, call, request, :batches, _deadline) do
    %{function: function, arguments: arguments, metadata: metadata} = request
    {_bytes, size} = frame = encode(:stream, call.id, function, arguments, metadata)

    with :ok <- check_size(size) do
      send(owner, {:request, call.id, {call.alias, self(), function}, frame})
      :ok
    end
  end

  defp encode(kind, id, function, arguments, metadata),
    do: Frame.encode(kind, id, List.to_tuple([function, self(), metadata | arguments]))

  # An instance that is not connected has exited.
  defp send_remote(dispatcher, message, deadline) do
    case Process.send(dispatcher, message, [:noconnect, :nosuspend]) do
      :ok ->
        :ok

      :noconnect ->
        {:failed, :not_sent}

      :nosuspend ->
        Process.sleep(1)

        if Router.remaining(deadline) == 0,
          do: {:failed, :timeout},
          else: send_remote(dispatcher, message, deadline)
    end
  end

  defp check_size(size) when size + @header <= @max_bytes, do: :ok

  defp check_size(size) do
    message =
      "the encoded arguments (#{size} bytes) exceed the limit of #{@max_bytes - @header} bytes; " <>
        "split the data over several calls, or pass the path of a file"

    {:failed, {:system_limit, message}}
  end

  defp decode(reply, service \\ nil)

  defp decode({:encoded, bytes}, service) do
    case :erlang.binary_to_term(IO.iodata_to_binary(bytes)) do
      {_id, :items, items, layouts} ->
        {if(Structs.complete?(layouts), do: :checked_items, else: :items), items}

      {_id, :ok, value, layouts} ->
        {if(Structs.complete?(layouts), do: :checked, else: :ok), value}

      {_id, :ok, value, layouts, shapes} ->
        complete? = Structs.complete?(layouts) and Structs.complete?(Rows.layouts(shapes))
        {if(complete?, do: :checked, else: :ok), Rows.unpack(value, shapes, service)}

      {_id, tag, value} ->
        {tag, value}
    end
  rescue
    ArgumentError ->
      {:failed, {:bad_reply, "the VM cannot decode it; check for duplicate map keys"}}
  end

  defp decode(result, _service), do: result

  defp finish(route, call, alias, result) do
    call = if match?({:failed, {:bad_reply, _}}, result), do: with_relay(call, route), else: call
    if abandoned?(result), do: cancel(call, 0)
    release(call, alias)
    result
  end

  # A cancellation also closes the handles in a reply that was late or invalid.
  defp abandoned?({:failed, {:bad_reply, _message}}), do: true
  defp abandoned?(result), do: result == {:failed, :timeout}

  defp cancel(%{via: nil}, _kept), do: :ok

  defp cancel(%{id: id, via: via}, kept),
    do: send(via, {:signal, if(kept == 0, do: {:cancel, id}, else: {:cancel, id, kept})})

  defp release(call, alias) do
    if call.via, do: send(call.via, :done)
    :erlang.unalias(alias)
    flush(alias)
  end

  defp flush(alias) do
    receive do
      {^alias, _tag, _value} -> flush(alias)
    after
      0 -> :ok
    end
  end
end
