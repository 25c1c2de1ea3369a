defmodule Support.KubernetesServer do
  @moduledoc """
  A mock Kubernetes API server on loopback, with TLS. Serves authenticated requests from a table.
  """
  use GenServer

  alias Support.Certificates

  @doc "Returns a certificate for this address and the names that `kubeadm` gives an API server."
  def certificate(authority, address \\ {127, 0, 0, 1}) do
    domains = ["", ".default", ".default.svc", ".default.svc.cluster.local"]

    Certificates.certificate(
      authority,
      Enum.map(domains, &("kubernetes" <> &1)) ++ [{10, 96, 0, 1}, address]
    )
  end

  @doc """
  Options: `:certificate`, `:token`, `:ip` (default `{127, 0, 0, 1}`), `:port` (default a free
  one).
  """
  def start_link(opts), do: GenServer.start_link(__MODULE__, opts)

  @doc "Returns the server's address, in the form of the option `:server`."
  def url(server), do: GenServer.call(server, :url)

  @doc """
  Sets the response to `GET path`: a body, a status and a body, or `{:raw, bytes}`. Other paths
  return 404.
  """
  def set(server, path, response), do: GenServer.call(server, {:set, path, response})

  @doc "Returns how often the server has answered `GET path` from the table."
  def request_count(server, path), do: GenServer.call(server, {:request_count, path})

  @impl true
  def init(opts) do
    %{certificate: certificate, key: key} = opts[:certificate]
    tls = [certfile: to_charlist(certificate), keyfile: to_charlist(key)]
    ip = opts[:ip] || {127, 0, 0, 1}
    family = if tuple_size(ip) == 8, do: [:inet6], else: []
    options = family ++ [:binary, active: false, ip: ip, reuseaddr: true] ++ tls
    {:ok, listener} = :ssl.listen(opts[:port] || 0, options)
    server = self()
    spawn_link(fn -> accept(listener, server) end)
    {:ok, %{listener: listener, token: opts[:token], responses: %{}, request_counts: %{}}}
  end

  @impl true
  def handle_call(:url, _from, state) do
    {:ok, {address, port}} = :ssl.sockname(state.listener)
    host = if tuple_size(address) == 8, do: "[#{:inet.ntoa(address)}]", else: :inet.ntoa(address)
    {:reply, "https://#{host}:#{port}", state}
  end

  def handle_call({:set, path, response}, _from, state),
    do: {:reply, :ok, put_in(state.responses[path], response)}

  def handle_call({:request_count, path}, _from, state),
    do: {:reply, Map.get(state.request_counts, path, 0), state}

  def handle_call({:get, path, token}, _from, state) do
    cond do
      token != "Bearer " <> state.token ->
        {:reply, {401, ~s({"kind": "Status", "message": "Unauthorized"})}, state}

      response = state.responses[path] ->
        {:reply, response, update_in(state.request_counts[path], &((&1 || 0) + 1))}

      true ->
        {:reply, {404, "404 page not found"}, state}
    end
  end

  defp accept(listener, server) do
    {:ok, transport} = :ssl.transport_accept(listener)

    # The handshake fails if the client does not trust this server.
    spawn(fn ->
      with {:ok, socket} <- :ssl.handshake(transport, 30_000), do: serve(socket, server, "")
    end)

    accept(listener, server)
  end

  defp serve(socket, server, received) do
    case String.split(received, "\r\n\r\n", parts: 2) do
      [head, rest] ->
        [request | headers] = String.split(head, "\r\n")
        ["GET", path, "HTTP/1.1"] = String.split(request, " ")

        token =
          Enum.find_value(headers, fn header ->
            with [name, value] <- String.split(header, ": ", parts: 2),
                 "authorization" <- String.downcase(name),
                 do: value,
                 else: (_other -> nil)
          end)

        case GenServer.call(server, {:get, path, token}) do
          {:raw, bytes} -> with :ok <- :ssl.send(socket, bytes), do: :ssl.close(socket)
          reply -> with :ok <- :ssl.send(socket, response(reply)), do: serve(socket, server, rest)
        end

      [_incomplete] ->
        with {:ok, more} <- :ssl.recv(socket, 0), do: serve(socket, server, received <> more)
    end
  end

  defp response(body) when is_binary(body), do: response({200, body})

  defp response({status, body}) do
    [
      "HTTP/1.1 #{status} x\r\ncontent-type: application/json\r\ncontent-length: #{byte_size(body)}\r\n\r\n",
      body
    ]
  end
end
