defmodule Support.PlugServer do
  @moduledoc "A minimal HTTP server for `Tiebeam.Plug` on the loopback address. Runs on any node."

  @doc "Starts a server that lasts as long as its node, and returns its port."
  def start(options) do
    # The buffer limits the length of a request line.
    listen = [:binary, ip: {127, 0, 0, 1}, packet: :http_bin, active: false, buffer: 65_536]
    {:ok, listener} = :gen_tcp.listen(0, listen)
    :ok = :gen_tcp.controlling_process(listener, spawn(fn -> Process.sleep(:infinity) end))
    spawn(fn -> accept(listener, options) end)
    {:ok, port} = :inet.port(listener)
    port
  end

  @doc "Calls the plug without a socket."
  def request(options, target, method \\ "GET") do
    %{path: path, query: query} = URI.parse(target)
    segments = String.split(path, "/", trim: true)

    conn = %Plug.Conn{
      method: method,
      request_path: path,
      path_info: segments,
      query_string: query || ""
    }

    Tiebeam.Plug.call(conn, Tiebeam.Plug.init(options))
  end

  defp accept(listener, options) do
    {:ok, socket} = :gen_tcp.accept(listener)
    spawn(fn -> accept(listener, options) end)

    with {:ok, {:http_request, method, {:abs_path, target}, _version}} <- :gen_tcp.recv(socket, 0) do
      skip_headers(socket)
      conn = request(options, target, to_string(method))
      body = conn.resp_body || ""
      headers = [{"content-length", byte_size(body)}, {"connection", "close"} | conn.resp_headers]
      headers = for {name, value} <- headers, do: "#{name}: #{value}\r\n"
      :gen_tcp.send(socket, ["HTTP/1.1 #{conn.status || 404} \r\n", headers, "\r\n", body])
    end

    :gen_tcp.close(socket)
  end

  defp skip_headers(socket) do
    with {:ok, {:http_header, _, _, _, _}} <- :gen_tcp.recv(socket, 0), do: skip_headers(socket)
  end
end
