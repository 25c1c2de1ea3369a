# Not async, because it sets variables and the shell of Mix.
defmodule Mix.Tiebeam.DownloadTest do
  use ExUnit.Case

  alias Mix.Tiebeam.{Download, Prebuilt}
  alias Support.{Certificates, Scratch}

  @moduletag :full

  @variables ~w(HEX_CACERTS_PATH SSL_CERT_FILE) ++
               for(name <- ~w(http https no), do: "#{name}_proxy") ++
               for(name <- ~w(HTTP HTTPS NO), do: "#{name}_PROXY")

  setup_all do
    {:ok, _started} = Application.ensure_all_started(:ssl)
    authority = Certificates.authority("Acme Root")
    %{authority: authority, identity: Certificates.certificate(authority, ["127.0.0.1"])}
  end

  setup do
    {before, shell} = {Map.take(System.get_env(), @variables), Mix.shell()}
    Enum.each(@variables, &System.delete_env/1)
    Mix.shell(Mix.Shell.Process)

    on_exit(fn ->
      Mix.shell(shell)
      Enum.each(@variables, &System.delete_env/1)
      System.put_env(before)
    end)
  end

  describe "credentials" do
    test "follow redirects on their own server only" do
      storage = serve(:storage, fn "/file" -> "content" end)

      mirror =
        serve(:mirror, fn
          "/first" -> {:redirect, "second"}
          "/second" -> {:redirect, "http://#{storage}/file"}
        end)

      assert Download.get("http://ada:p%40ss:word@#{mirror}/first") == {:ok, "content"}
      login = %{"authorization" => basic("ada:p@ss:word")}

      assert requests() == [
               {:mirror, "/first", login},
               {:mirror, "/second", login},
               {:storage, "/file", %{}}
             ]
    end

    test "in a redirect replace the mirror's" do
      storage = serve(:storage, fn _path -> "content" end)
      mirror = serve(:mirror, fn _path -> {:redirect, "http://token@#{storage}/file"} end)
      assert Download.get("http://ada:secret@#{mirror}/file") == {:ok, "content"}
      assert List.last(requests()) == {:storage, "/file", %{"authorization" => basic("token:")}}
    end

    test "of a proxy go to that proxy only", context do
      storage = serve(:storage, fn _path -> "content" end, context.identity)
      proxy = serve(:proxy, fn _url -> {:redirect, "https://#{storage}/file"} end)
      tunnel = serve(:tunnel, fn _address -> 407 end)
      System.put_env("HTTP_PROXY", "http://ada:secret@#{proxy}")
      System.put_env("HTTPS_PROXY", "http://#{tunnel}")

      assert {:error, _reason} = Download.get("http://#{storage}/file")

      assert Enum.uniq(for {server, _target, headers} <- requests(), do: {server, headers}) ==
               [{:proxy, %{"proxy-authorization" => basic("ada:secret")}}, {:tunnel, %{}}]
    end

    test "are in no message" do
      storage = serve(:storage, fn _path -> 401 end)
      mirror = serve(:mirror, fn _path -> {:redirect, "http://ada:secret@#{storage}/?secret"} end)
      assert {:error, message} = Prebuilt.get("http://ada:@secret@#{mirror}", ["file"], "NIF")

      assert message ==
               "tiebeam: failed to fetch http://#{mirror}/file: HTTP 401 X, after a redirect to " <>
                 storage
    end
  end

  test "a redirect must lead somewhere" do
    server =
      serve(:server, fn
        "/loop" -> {:redirect, "/loop"}
        "/file" -> {:redirect, "file:///file"}
      end)

    assert Download.get("http://#{server}/loop") == {:error, "more than 10 redirects"}
    assert {:error, "127.0.0.1 redirects to a URL" <> _} = Download.get("http://#{server}/file")
  end

  test "NO_PROXY=* bypasses the proxy" do
    server = serve(:server, fn _path -> "direct" end)
    System.put_env("HTTP_PROXY", "http://ada:secret@" <> serve(:proxy, fn _url -> "proxied" end))
    assert Download.get("http://#{server}/file") == {:ok, "proxied"}

    for hosts <- ["*", "example.com, *", "127.0.0.1"] do
      System.put_env("NO_PROXY", hosts)
      assert Download.get("http://#{server}/file") == {:ok, "direct"}
      assert List.last(requests()) == {:server, "/file", %{}}
    end
  end

  describe "over TLS," do
    setup context do
      %{url: "https://#{serve(:server, fn _path -> "content" end, context.identity)}/file"}
    end

    test "an unknown CA is named, and not retried", %{url: url} do
      assert {:error, reason} = Download.get(url)
      assert reason =~ ~r/of 127.0.0.1 is from an unknown CA, ".*Acme Root.*"; .*SSL_CERT_FILE/
      refute_received {:mix_shell, _kind, _retry}
    end

    test "a tunnel carries no credentials of its proxy", %{url: url} = context do
      System.put_env("HTTPS_PROXY", "http://ada:secret@" <> serve(:proxy, &{:tunnel, &1}))

      assert {:error, "the certificate of 127.0.0.1 is from an unknown CA" <> _} =
               Download.get(url)

      System.put_env("SSL_CERT_FILE", context.authority.ca)
      assert Download.get(url) == {:ok, "content"}
      login = %{"proxy-authorization" => basic("ada:secret")}
      assert [{:proxy, _, ^login}, {:proxy, _, ^login}, {:server, _, headers}] = requests()
      assert headers == %{}
    end

    test "either variable supplies a CA", %{url: url, authority: authority} do
      other = Certificates.authority("Other Root")

      for {hex, file} <- [{"", authority.ca}, {authority.ca, ""}, {other.ca, authority.ca}] do
        System.put_env(%{"HEX_CACERTS_PATH" => hex, "SSL_CERT_FILE" => file})
        assert Download.get(url) == {:ok, "content"}
      end
    end

    test "a certificate for another host is refused", %{authority: authority} do
      System.put_env("SSL_CERT_FILE", authority.ca)
      identity = Certificates.certificate(authority, ["example.com"])

      assert Download.get("https://#{serve(:other, fn _path -> "content" end, identity)}/file") ==
               {:error, "the certificate of 127.0.0.1 is invalid (:hostname_check_failed)"}
    end

    test "an unusable file of CAs is reported", %{url: url} do
      for file <- [
            Scratch.path(),
            Scratch.file("text"),
            Scratch.file("-----BEGIN CERTIFICATE-----\n")
          ] do
        System.put_env("SSL_CERT_FILE", file)
        assert {:error, reason} = Download.get(url)
        assert reason =~ ~r/^(failed to read|the file in) SSL_CERT_FILE/
      end
    end
  end

  # Starts a server that reports each request with its credentials. Returns its host and port.
  defp serve(name, respond, identity \\ nil) do
    {:ok, listener} = :gen_tcp.listen(0, [:binary, ip: {127, 0, 0, 1}, active: false])
    {{:ok, port}, test} = {:inet.port(listener), self()}

    accept = fn ->
      for {:ok, socket} <- Stream.repeatedly(fn -> :gen_tcp.accept(listener) end),
          {transport, {:ok, socket}} <- [secure(socket, identity)] do
        [line | lines] = read_head(transport, socket, "")
        [_method, target, _version] = String.split(line)

        headers =
          for [key, value] <- Enum.map(lines, &String.split(&1, ": ", parts: 2)),
              String.downcase(key) =~ "authorization",
              into: %{},
              do: {String.downcase(key), value}

        send(test, {:request, {name, target, headers}})

        case respond.(target) do
          {:tunnel, "127.0.0.1:" <> port} -> tunnel(socket, String.to_integer(port))
          reply -> transport.send(socket, response(reply))
        end

        transport.close(socket)
      end
    end

    start_supervised!({Task, accept}, id: name)
    "127.0.0.1:#{port}"
  end

  defp tunnel(client, port) do
    {:ok, server} = :gen_tcp.connect({127, 0, 0, 1}, port, [:binary])
    :ok = :gen_tcp.send(client, "HTTP/1.1 200 X\r\n\r\n")
    :ok = :inet.setopts(client, active: true)
    relay(%{client => server, server => client})
    :gen_tcp.close(server)
  end

  defp relay(peers) do
    receive do
      {:tcp, socket, bytes} when is_map_key(peers, socket) ->
        :gen_tcp.send(peers[socket], bytes)
        relay(peers)

      {:tcp_closed, socket} when is_map_key(peers, socket) ->
        :ok
    end
  end

  defp secure(socket, nil), do: {:gen_tcp, {:ok, socket}}

  defp secure(socket, %{certificate: certificate, key: key}),
    do: {:ssl, :ssl.handshake(socket, certfile: ~c"#{certificate}", keyfile: ~c"#{key}")}

  defp read_head(transport, socket, head) do
    if String.ends_with?(head, "\r\n\r\n") do
      String.split(head, "\r\n", trim: true)
    else
      {:ok, bytes} = transport.recv(socket, 0)
      read_head(transport, socket, head <> bytes)
    end
  end

  defp response({:redirect, location}), do: response(302, "location: #{location}\r\n", "")
  defp response(status) when is_integer(status), do: response(status, "", "")
  defp response(body), do: response(200, "", body)

  defp response(status, headers, body) do
    "HTTP/1.1 #{status} X\r\n#{headers}content-length: #{byte_size(body)}\r\n" <>
      "connection: close\r\n\r\n#{body}"
  end

  defp requests,
    do: receive(do: ({:request, request} -> [request | requests()]), after: (0 -> []))

  defp basic(login), do: "Basic " <> Base.encode64(login)
end
