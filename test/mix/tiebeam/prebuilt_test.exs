# Not async, because it sets variables and the shell of Mix.
defmodule Mix.Tiebeam.PrebuiltTest do
  use ExUnit.Case

  alias Mix.Tiebeam.Prebuilt
  alias Support.Scratch

  @content "an executable"
  @gzip :zlib.gzip(@content)

  setup do
    {cache, shell} = {Scratch.dir(), Mix.shell()}
    env = %{"XDG_CACHE_HOME" => cache, "no_proxy" => "127.0.0.1"}
    env = Map.merge(env, %{"TIEBEAM_BUILD" => "", "TIEBEAM_NIF_FROM" => ""})
    before = for {name, _value} <- env, do: {name, System.get_env(name)}
    System.put_env(env)
    Mix.shell(Mix.Shell.Process)

    on_exit(fn ->
      Mix.shell(shell)

      for {name, value} <- before,
          do: if(value, do: System.put_env(name, value), else: System.delete_env(name))
    end)

    %{cache: Path.join(cache, "tiebeam")}
  end

  # Publishes a file on a server that gives these responses, and reports each requested path.
  defp publish(file, bytes, responses) do
    options = [:binary, ip: {127, 0, 0, 1}, packet: :http_bin, active: false]
    {{:ok, listener}, test} = {:gen_tcp.listen(0, options), self()}
    {:ok, port} = :inet.port(listener)
    start_supervised!({Task, fn -> Enum.each(responses, &respond(listener, &1, test)) end})

    {name, sha256, entries} = Prebuilt.entries(file, bytes)
    terms = [{:address, "http://127.0.0.1:#{port}"}, {:executable, "any", name, sha256} | entries]
    list = Scratch.file(Enum.map(terms, &:io_lib.format("~p.~n", [&1])))
    {:ok, prebuilt} = Prebuilt.find(list, %{target: "any"}, "service")
    prebuilt
  end

  defp respond(listener, response, test) do
    {:ok, socket} = :gen_tcp.accept(listener)
    {:ok, {:http_request, :GET, {:abs_path, path}, _version}} = :gen_tcp.recv(socket, 0)
    Enum.find(Stream.repeatedly(fn -> :gen_tcp.recv(socket, 0) end), &(&1 == {:ok, :http_eoh}))
    send(test, {:requested, path})

    {status, size, body} =
      case response do
        :truncated -> {200, 100, "part"}
        status when is_integer(status) -> {status, 0, ""}
        body -> {200, byte_size(body), body}
      end

    head = "HTTP/1.1 #{status} X\r\ncontent-length: #{size}\r\nconnection: close\r\n\r\n"
    :gen_tcp.send(socket, head <> body)
    :gen_tcp.close(socket)
  end

  defp requests, do: receive(do: ({:requested, path} -> [path | requests()]), after: (0 -> []))

  describe "a download" do
    @describetag :full

    test "is retried, decompressed and cached", %{cache: cache} do
      prebuilt = publish("geo.gz", @gzip, [502, :truncated, @gzip, @gzip])
      assert Prebuilt.fetch(prebuilt) == {:ok, @content}
      assert requests() == ~w(/geo.gz /geo.gz /geo.gz)
      assert Prebuilt.fetch(prebuilt) == {:ok, @content}
      assert requests() == []

      File.write!(Path.join(cache, "geo.gz"), "damaged")
      assert Prebuilt.fetch(prebuilt) == {:ok, @content}
      assert File.read!(Path.join(cache, "geo.gz")) == @gzip
    end

    test "may be uncompressed, and needs no cache", %{cache: cache} do
      File.write!(cache, "not a directory")
      assert Prebuilt.fetch(publish("geo", @content, [@content])) == {:ok, @content}
      assert requests() == ~w(/geo)
    end

    test "is not retried for a missing file" do
      assert {:error, message} = Prebuilt.fetch(publish("geo.gz", @gzip, [404, 404, @gzip]))
      assert message =~ "HTTP 404"
      assert requests() == ~w(/geo.gz /geo)
    end
  end

  test "quotes and line endings around a variable are dropped" do
    for {value, location} <- [{~s("/my mirror"\r), "/my mirror"}, {"''", nil}] do
      System.put_env("TIEBEAM_NIF_FROM", value)
      assert Prebuilt.location("TIEBEAM_NIF_FROM") == location
    end
  end

  test "a mirror may have either form, but no other content" do
    prebuilt = publish("geo.gz", @gzip, [])

    fetch = fn file, bytes ->
      System.put_env("TIEBEAM_NIF_FROM", mirror = Scratch.dir())
      File.write!(Path.join(mirror, file), bytes)
      Prebuilt.fetch(prebuilt)
    end

    assert fetch.("geo.gz", @gzip) == {:ok, @content}
    assert fetch.("geo", @content) == {:ok, @content}

    for {file, bytes} <- [{"geo.gz", :zlib.gzip("other")}, {"geo.gz", "other"}, {"geo", "other"}],
        do: assert({:error, "tiebeam: SHA-256 mismatch" <> _} = fetch.(file, bytes))
  end
end
