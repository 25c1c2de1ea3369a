defmodule Support.RawPeer do
  @moduledoc """
  A fake node on a raw socket. It handshakes with any name, cookie and flags, then sends arbitrary
  bytes.

  By default it negotiates neither the atom cache nor fragments, so a packet is
  `112, 131, control, 131, payload`. It has no process: the test owns and reads the socket. See
  OTP's "Distribution Protocol" for the layouts.
  """
  import Bitwise
  alias Support.{Net, Terms}

  @enforce_keys [:socket, :name, :creation, :peer, :flags]
  defstruct @enforce_keys

  # The flags that OTP 25 offers.
  @otp25 0xD07DF7FBD
  @published 0x1
  @dist_hdr_atom_cache 0x2000
  @fragments 0x800000
  @name_me 1 <<< 33
  @pass_through @otp25 &&& bnot(@dist_hdr_atom_cache ||| @fragments)

  # The timeout for one step of a handshake, in milliseconds: OTP's net_setuptime is 7 s.
  @timeout 15_000
  @creation 0x0BADCAFE

  def otp25, do: @otp25
  def pass_through, do: @pass_through

  @doc "Returns the flags of a hidden node, such as a C node."
  def hidden, do: @pass_through &&& bnot(1)
  def published, do: @published
  def name_me, do: @name_me

  @doc "Opens a TCP connection to the port of `node`, without sending anything."
  def open(node) do
    {:ok, socket} =
      :gen_tcp.connect({127, 0, 0, 1}, Net.port_of(node), [
        :binary,
        active: false,
        packet: 2,
        nodelay: true
      ])

    socket
  end

  @doc "Returns the first message of a handshake."
  def send_name(name, flags, creation \\ @creation) do
    text = to_string(name)
    <<"N", flags::64, creation::32, byte_size(text)::16, text::binary>>
  end

  @doc "Sends `send_name` and reads the status. Returns `{:ok, text}` or `{:error, :closed}`."
  def start_handshake(socket, name, flags, creation \\ @creation) do
    :ok = :gen_tcp.send(socket, send_name(name, flags, creation))
    status(socket)
  end

  def status(socket) do
    with {:ok, <<"s", text::binary>>} <- :gen_tcp.recv(socket, 0, @timeout), do: {:ok, text}
  end

  @doc "Reads the challenge. Returns `{:ok, fields}` with a map, or `{:error, :closed}`."
  def challenge(socket) do
    with {:ok,
          <<"N", flags::64, challenge::32, creation::32, n::16, name::binary-size(n), _::binary>>} <-
           :gen_tcp.recv(socket, 0, @timeout) do
      {:ok, %{flags: flags, challenge: challenge, creation: creation, name: name}}
    end
  end

  def digest(cookie, challenge), do: :erlang.md5([cookie, Integer.to_string(challenge)])

  @doc """
  Connects to `node`. Returns `{:ok, raw}`, `{:error, {:status, text}}` or `{:error, :closed}`.

  Options: `:name`, `:cookie`, `:flags`, `:creation`.
  """
  def connect(node, opts \\ []) do
    name = opts[:name] || Net.name("raw")
    flags = opts[:flags] || @pass_through
    creation = opts[:creation] || @creation
    socket = open(node)

    case start_handshake(socket, name, flags, creation) do
      {:ok, ok} when ok in ["ok", "ok_simultaneous"] ->
        finish_handshake(socket, node, name, flags, creation, opts)

      {:ok, status} ->
        {:error, {:status, status}}

      {:error, reason} ->
        {:error, reason}
    end
  end

  def connect!(node, opts \\ []) do
    {:ok, raw} = connect(node, opts)
    raw
  end

  @doc "Continues the handshake after the status: challenge, reply, acknowledgement."
  def finish_handshake(socket, node, name, flags, creation \\ @creation, opts \\ []) do
    cookie = opts[:cookie] || Net.cookie()
    local_challenge = :rand.uniform(1 <<< 32) - 1

    with {:ok, %{challenge: peer_challenge, flags: peer_flags, name: peer_name}} <-
           challenge(socket),
         :ok =
           :gen_tcp.send(
             socket,
             <<"r", local_challenge::32, digest(cookie, peer_challenge)::binary>>
           ),
         {:ok, <<"a", digest::binary>>} <- :gen_tcp.recv(socket, 0, @timeout) do
      if digest != digest(cookie, local_challenge), do: raise("#{node} does not know the cookie")
      if peer_name != to_string(node), do: raise("#{node} calls itself #{peer_name}")
      {:ok, up(socket, name, creation, node, flags &&& peer_flags)}
    end
  end

  @doc "Listens and registers `name` with epmd, so that other nodes can dial it."
  def listen(name) do
    {:ok, listener} =
      :gen_tcp.listen(0, [:binary, active: false, packet: 2, nodelay: true, ip: {127, 0, 0, 1}])

    {:ok, port} = :inet.port(listener)
    %{name: name, socket: listener, registration: Net.epmd_register(name, port)}
  end

  @doc """
  Accepts the next connection and reads the peer's name. Returns
  `{socket, name, flags, creation}`.
  """
  def accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener.socket, @timeout)

    {:ok, <<"N", flags::64, creation::32, n::16, name::binary-size(n), _::binary>>} =
      :gen_tcp.recv(socket, 0, @timeout)

    {socket, String.to_atom(name), flags, creation}
  end

  def send_status(socket, text), do: :gen_tcp.send(socket, ["s", text])

  @doc "Continues the handshake after the status, on the accepting side."
  def finish_accept(socket, listener, node, peer_flags, opts \\ []) do
    cookie = opts[:cookie] || Net.cookie()
    flags = opts[:flags] || @pass_through
    local_challenge = :rand.uniform(1 <<< 32) - 1
    text = to_string(listener.name)

    :ok =
      :gen_tcp.send(
        socket,
        <<"N", flags::64, local_challenge::32, @creation::32, byte_size(text)::16, text::binary>>
      )

    with {:ok, <<"r", peer_challenge::32, digest::binary-size(16)>>} <-
           :gen_tcp.recv(socket, 0, @timeout) do
      if digest != digest(cookie, local_challenge), do: raise("#{node} does not know the cookie")
      :ok = :gen_tcp.send(socket, ["a", digest(cookie, peer_challenge)])
      {:ok, up(socket, listener.name, @creation, node, flags &&& peer_flags)}
    end
  end

  defp up(socket, name, creation, node, flags) do
    :ok = :inet.setopts(socket, packet: 4)
    %__MODULE__{socket: socket, name: name, creation: creation, peer: node, flags: flags}
  end

  @doc "Returns a pid of this node."
  def pid(raw, id), do: Terms.pid(raw.name, id, 0, raw.creation)
  def reference(raw, words), do: Terms.reference(raw.name, raw.creation, words)

  @doc "Sends a packet with a four-byte length prefix."
  def send_packet(raw, iodata), do: :gen_tcp.send(raw.socket, iodata)

  @doc "Sends a signal, with a payload if the operation has one."
  def send_signal(raw, control), do: send_packet(raw, [head(raw), term(raw, control)])

  def send_signal(raw, control, payload),
    do: send_packet(raw, [head(raw), term(raw, control), term(raw, payload)])

  defp head(raw), do: if(header?(raw), do: <<131, 68, 0>>, else: <<112>>)

  defp term(raw, term) do
    <<131, encoded::binary>> = versioned = Terms.encode(term)
    if header?(raw), do: encoded, else: versioned
  end

  defp header?(raw), do: (raw.flags &&& (@dist_hdr_atom_cache ||| @fragments)) != 0

  @doc "Sends a message to a registered name."
  def send_name_message(raw, name, message),
    do: send_signal(raw, {6, pid(raw, 1), :"", name}, message)

  @doc """
  Reads the next signal. Returns `{control, payload}` (`payload` is `nil` for operations without
  one), `:closed` or `:timeout`. Skips ticks. Works only without atom cache and fragments.
  """
  def receive_signal(raw, timeout \\ @timeout) do
    case :gen_tcp.recv(raw.socket, 0, timeout) do
      {:ok, ""} -> receive_signal(raw, timeout)
      {:ok, <<112, terms::binary>>} -> split(terms)
      {:error, :timeout} -> :timeout
      {:error, _} -> :closed
    end
  end

  defp split(terms) do
    {control, used} = :erlang.binary_to_term(terms, [:used])

    case binary_part(terms, used, byte_size(terms) - used) do
      "" -> {control, nil}
      payload -> {control, :erlang.binary_to_term(payload)}
    end
  end

  @doc """
  Reads signals until `fun` returns a value for one of them. Returns that value and all earlier
  signals.
  """
  def receive_until(raw, fun, seen \\ []) do
    case receive_signal(raw) do
      stop when stop in [:closed, :timeout] ->
        ExUnit.Assertions.flunk("#{stop}; before it came #{inspect(Enum.reverse(seen))}")

      {control, payload} = signal ->
        if value = fun.(control, payload),
          do: {value, Enum.reverse(seen)},
          else: receive_until(raw, fun, [signal | seen])
    end
  end

  @doc """
  Makes a round trip through `echo`, and returns the signals received before the reply. Omits the
  hellos sent to every new peer, which may arrive at any time.
  """
  def round_trip(raw), do: raw |> round_trip_with_hellos() |> Enum.reject(&hello?/1)

  defp hello?({{6, _, _, service}, _}),
    do: service in [:rex, :global_name_server, :pg, :tiebeam]

  defp hello?(_), do: false

  @doc "Like `round_trip/1`, but includes the hellos from `rex`, `global`, `pg` and the cluster."
  def round_trip_with_hellos(raw) do
    sender = pid(raw, 7)
    unique = System.unique_integer()
    send_name_message(raw, :echo, {sender, unique})

    {_, before} =
      receive_until(raw, fn
        {22, _, ^sender}, {_, ^unique} -> true
        {2, _, ^sender}, {_, ^unique} -> true
        _, _ -> false
      end)

    before
  end

  @doc "Waits until the peer closes the connection. Returns how many milliseconds that took."
  def await_closed(socket, timeout \\ @timeout) do
    started = System.monotonic_time(:millisecond)
    until_closed(socket, started, started + timeout)
  end

  defp until_closed(%__MODULE__{socket: socket}, started, deadline),
    do: until_closed(socket, started, deadline)

  defp until_closed(socket, started, deadline) do
    now = System.monotonic_time(:millisecond)

    case :gen_tcp.recv(socket, 0, max(deadline - now, 0)) do
      {:ok, _} -> until_closed(socket, started, deadline)
      {:error, :timeout} -> ExUnit.Assertions.flunk("still open after #{now - started} ms")
      {:error, _} -> System.monotonic_time(:millisecond) - started
    end
  end

  def close(%__MODULE__{socket: socket}), do: :gen_tcp.close(socket)
  def close(socket), do: :gen_tcp.close(socket)
end
