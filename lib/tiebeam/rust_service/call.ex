defmodule Tiebeam.RustService.Call do
  @moduledoc false
  # One attempt at a call, over either transport. Runs in the calling process, which is never
  # suspended. The protocol is described in `tiebeam_node/src/service/dispatcher.rs`.

  alias Tiebeam.RustService.{Exit, Frame, Relay, Request, Route, Router}

  # Signals go through `:via`: the owner of the channel, or a relay.
  @type t :: %{alias: reference, id: pos_integer | reference, via: pid | nil}

  # The limit of a Rust node for an incoming message, and the bytes kept for its header.
  @max_bytes 256 * 1_048_576
  @header 4_096

  # A monitor doubles the signals of a remote call, so only one that lasts this many milliseconds
  # sets one.
  @unmonitored_time 50

  @doc "Makes a call that has a single reply."
  @spec run(Route.t(), Request.t(), Router.deadline()) :: Router.result()
  def run(%Route{channel: nil} = route, request, deadline) do
    alias = :erlang.alias()
    call = %{alias: alias, id: alias, via: nil}

    with :ok <- send_request(route, call, request, :call, deadline),
         {:failed, :timeout} <- await(alias, min(Router.remaining(deadline), @unmonitored_time)) do
      call = %{call | via: Relay.start(route.dispatcher, alias)}
      finish(call, alias, await(alias, Router.remaining(deadline)))
    else
      result -> finish(call, alias, result)
    end
  end

  # The alias is created here and passed on by itself, so that receives skip older messages.
  def run(%Route{channel: owner} = route, request, deadline) do
    alias = :erlang.monitor(:process, owner, alias: :demonitor)
    call = %{alias: alias, id: System.unique_integer([:positive]), via: owner}

    result =
      with :ok <- send_request(route, call, request, :call, deadline),
           do: await(alias, Router.remaining(deadline))

    finish(call, alias, result)
  end

  @doc "Starts a stream, and waits for its first reply. The caller must `close/1` it."
  @spec open(Route.t(), Request.t(), pos_integer, Router.deadline()) :: {t, Router.result()}
  def open(route, request, demand, deadline) do
    call = new_stream(route)
    kind = if route.batches?, do: :batches, else: :stream

    case send_request(route, call, request, kind, deadline) do
      :ok ->
        call = %{call | via: call.via || Relay.start(route.dispatcher, call.alias)}
        demand(call, demand)
        {call, await(call.alias, Router.remaining(deadline))}

      failure ->
        {call, failure}
    end
  end

  @spec demand(t, pos_integer) :: term
  def demand(call, count), do: send(call.via, {:signal, {:demand, call.id, count}})

  @spec await(reference, timeout) :: Router.result()
  def await(alias, timeout) do
    receive do
      {^alias, :encoded, bytes} -> decode(bytes)
      {^alias, tag, value} -> {tag, value}
      {:DOWN, ^alias, :process, _owner, :noproc} -> {:failed, :not_sent}
      {:DOWN, ^alias, :process, _owner, {:shutdown, %Exit{}}} -> {:failed, :not_sent}
      {:DOWN, ^alias, :process, _owner, reason} -> {:failed, {:down, reason}}
    after
      timeout -> {:failed, :timeout}
    end
  end

  @doc "Cancels a stream, and drops its remaining replies."
  @spec close(t) :: :ok
  def close(call) do
    cancel(call)
    release(call, call.alias)
  end

  defp new_stream(%Route{channel: nil}) do
    alias = :erlang.alias()
    %{alias: alias, id: alias, via: nil}
  end

  defp new_stream(%Route{channel: owner}) do
    alias = :erlang.monitor(:process, owner, alias: :demonitor)
    %{alias: alias, id: System.unique_integer([:positive]), via: owner}
  end

  defp send_request(%Route{channel: nil} = route, call, request, kind, deadline) do
    message = Request.message(request, kind, call.id)

    with :ok <- check_size(:erlang.external_size(message)),
         do: send_remote(route.dispatcher, message, deadline)
  end

  defp send_request(%Route{channel: owner}, call, request, kind, _deadline) do
    {_bytes, size} = frame = Frame.encode(:call, call.id, Request.message(request, kind, call.id))

    with :ok <- check_size(size) do
      send(owner, {:request, call.id, {call.alias, self(), request.function}, frame})
      :ok
    end
  end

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

  defp check_size(size),
    do:
      {:failed,
       {:system_limit,
        "the arguments (#{size} bytes) exceed the limit of #{div(@max_bytes, 1_048_576)} MiB"}}

  defp decode(bytes) do
    {_id, tag, value} = :erlang.binary_to_term(bytes)
    {tag, value}
  rescue
    ArgumentError ->
      {:failed, {:bad_reply, "the VM cannot decode it; check for duplicate map keys"}}
  end

  defp finish(call, alias, result) do
    if result == {:failed, :timeout}, do: cancel(call)
    release(call, alias)
    result
  end

  defp cancel(call), do: call.via && send(call.via, {:signal, {:cancel, call.id}})

  defp release(%{id: id}, alias) when is_integer(id) do
    Process.demonitor(alias, [:flush])
    flush(alias)
  end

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
