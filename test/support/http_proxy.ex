defmodule Support.HttpProxy do
  @moduledoc "A reverse proxy on the loopback address, whose faults a test controls."

  @doc """
  Starts a proxy that passes the paths below its `:url` to `handler`. That returns
  `{status, headers, body}`, or `:hang` to leave the connection open without a reply.
  """
  def start(handler) do
    options = [:binary, ip: {127, 0, 0, 1}, packet: :http_bin, active: false]
    {:ok, listener} = :gen_tcp.listen(0, options)
    {:ok, port} = :inet.port(listener)
    agent = ExUnit.Callbacks.start_supervised!({Agent, fn -> handler end}, id: make_ref())
    spawn(fn -> accept(listener, agent) end)
    %{agent: agent, url: "http://127.0.0.1:#{port}/"}
  end

  @doc "Replaces the handler, for new requests."
  def set(proxy, handler), do: Agent.update(proxy.agent, fn _old -> handler end)

  @doc "Returns a handler that forwards to `url`."
  def forward(url) do
    fn path ->
      case :httpc.request(:get, {url <> path, [{~c"connection", ~c"close"}]}, [], []) do
        {:ok, {{_, status, _}, headers, body}} ->
          {status, Enum.filter(headers, &match?({~c"content-type", _}, &1)), body}

        {:error, _reason} ->
          {502, [], ""}
      end
    end
  end

  defp accept(listener, agent) do
    with {:ok, socket} <- :gen_tcp.accept(listener) do
      spawn(fn -> accept(listener, agent) end)

      with {:ok, {:http_request, :GET, {:abs_path, "/" <> path}, _}} <- :gen_tcp.recv(socket, 0) do
        skip_headers(socket)
        respond(socket, Agent.get(agent, & &1).(path))
      end
    end
  end

  defp skip_headers(socket) do
    with {:ok, {:http_header, _, _, _, _}} <- :gen_tcp.recv(socket, 0), do: skip_headers(socket)
  end

  defp respond(socket, :hang), do: :gen_tcp.recv(socket, 0)

  defp respond(socket, {status, headers, body}) do
    headers = [{"content-length", IO.iodata_length(body)}, {"connection", "close"} | headers]
    headers = for {name, value} <- headers, do: "#{name}: #{value}\r\n"
    :gen_tcp.send(socket, ["HTTP/1.1 #{status} \r\n", headers, "\r\n", body])
    :gen_tcp.close(socket)
  end
end
