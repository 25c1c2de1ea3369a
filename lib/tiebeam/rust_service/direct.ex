defmodule Tiebeam.RustService.Direct do
  @moduledoc false
  # Writes a request to a socket of the `SocketPool`, and reads its reply. Runs in the calling
  # process.

  alias Tiebeam.RustService.{BusyPoll, Frame, Route, Router, SocketPool}

  # A request of at most this many bytes always fits into the buffer of an idle socket.
  @max_immediate 2_048

  # A request of at most this many bytes is copied into one write. The binaries of a larger one
  # are written as they are.
  @max_joined 65_536

  # Maximum size of one read, in bytes, so that it does not block the scheduler.
  @max_read 1_048_576

  @doc "Returns the encoded reply, or `:unavailable` if the request must take the channel."
  @spec call(Route.t(), pos_integer, atom, Frame.encoded(), Router.deadline()) ::
          {:encoded, binary} | {:failed, term} | :unavailable
  def call(%Route{pool: pool} = route, id, function, frame, deadline) do
    case SocketPool.checkout(pool, id, function) do
      nil ->
        :unavailable

      {slot, socket, connection} ->
        case exchange(pool, socket, frame, deadline) do
          {:ok, reply} ->
            SocketPool.checkin(pool, slot)
            {:encoded, reply}

          :unavailable ->
            SocketPool.abandon(pool, slot, nil)
            :unavailable

          error ->
            result =
              if timeout?(error),
                do: {:failed, :timeout},
                else: SocketPool.await_result(pool, slot, Router.remaining(deadline))

            SocketPool.disconnect(route.channel, connection)
            SocketPool.abandon(pool, slot, if(result == {:failed, :timeout}, do: id))
            result
        end
    end
  end

  defp exchange(pool, socket, {_bytes, size} = frame, deadline) do
    case write(socket, Frame.packet(frame), size, deadline) do
      :ok ->
        with {:ok, packet} <- read(socket, pool.busy_poll, deadline) do
          [{:call, _id, reply}] = Frame.split(packet)
          {:ok, reply}
        end

      # The service runs no request that is incomplete.
      error ->
        if timeout?(error), do: error, else: :unavailable
    end
  end

  defp timeout?({:error, {reason, _partial}}), do: reason == :timeout
  defp timeout?(error), do: error == {:error, :timeout}

  defp write(socket, packet, size, _deadline) when size <= @max_immediate,
    do: :socket.send(socket, packet, [], 0)

  defp write(socket, packet, size, deadline) when size <= @max_joined,
    do: :socket.send(socket, packet, [], Router.remaining(deadline))

  defp write(socket, packet, _size, deadline),
    do: packet |> :erlang.iolist_to_iovec() |> write_all(socket, deadline)

  defp write_all([], _socket, _deadline), do: :ok

  defp write_all([part | parts], socket, deadline) do
    with :ok <- :socket.send(socket, part, [], Router.remaining(deadline)),
         do: write_all(parts, socket, deadline)
  end

  defp read(socket, busy_poll, deadline) do
    poll = fn -> :socket.recv(socket, 0, [], 0) end
    wait = fn -> :socket.recv(socket, 0, [], Router.remaining(deadline)) end
    with {:ok, bytes} <- BusyPoll.run(busy_poll, poll, wait), do: parse(bytes, socket, deadline)
  end

  defp parse(<<size::32, part::binary>>, socket, deadline),
    do: read_rest(part, size - byte_size(part), socket, deadline)

  defp parse(start, socket, deadline) do
    with {:ok, header} <- read_rest(start, 4 - byte_size(start), socket, deadline),
         do: parse(header, socket, deadline)
  end

  defp read_rest(parts, 0, _socket, _deadline), do: {:ok, IO.iodata_to_binary(parts)}

  defp read_rest(parts, missing, socket, deadline) do
    size = min(missing, @max_read)

    with {:ok, part} <- :socket.recv(socket, size, [], Router.remaining(deadline)),
         do: read_rest([parts, part], missing - byte_size(part), socket, deadline)
  end
end
