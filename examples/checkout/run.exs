# The Elixir side of main.rs: it serves prices, and uses the Rust application in three ways.

Code.require_file("catalog.exs", __DIR__)

children = [
  {Tiebeam, name: Shop, join: [:"checkout@127.0.0.1"], expect: 1..3, data_dir: :memory},
  {Catalog, Shop}
]

{:ok, supervisor} = Supervisor.start_link(children, strategy: :rest_for_one)

await = fn read ->
  Enum.find_value(Stream.interval(50), fn _ -> read.() end)
end

get = fn path ->
  port = String.to_integer(System.get_env("PORT", "8080"))
  {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port, [:binary, active: false])
  :ok = :gen_tcp.send(socket, "GET #{path} HTTP/1.0\r\n\r\n")
  {:ok, <<"HTTP/1.0 ", status::binary-3, rest::binary>>} = :gen_tcp.recv(socket, 0)
  :ok = :gen_tcp.close(socket)
  [_headers, body] = String.split(rest, "\r\n\r\n")
  if status != "503", do: String.trim("#{status} #{body}")
end

for path <- ["/serving", "/quote/tea", "/quote/gold"] do
  IO.puts("GET #{path}: #{await.(fn -> get.(path) end)}")
end

name = {:via, Tiebeam.Registry, {Shop, "tax:checkout@127.0.0.1"}}
first = await.(fn -> GenServer.whereis(name) end)
IO.puts("tax on 100: #{GenServer.call(name, 100)}")

Process.exit(first, :kill)
await.(fn -> GenServer.whereis(name) not in [nil, first] end)
IO.puts("after a crash: #{GenServer.call(name, 100)}")

lock = await.(fn -> List.first(Tiebeam.Lock.list(Shop)) end)
IO.puts("#{lock.name} is locked by #{node(lock.pid)}")

# Leave gracefully, because this node may have become one of two voters.
Supervisor.stop(supervisor)
