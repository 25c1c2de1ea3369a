# Calls the Rust node in main.rs, which calls the counter here.

defmodule Counter do
  use GenServer

  @impl true
  def init(number), do: {:ok, number}

  @impl true
  def handle_call(:next, _from, number), do: {:reply, number, number + 1}
end

{:ok, _counter} = GenServer.start_link(Counter, 1, name: :counter)
rust = :"hello@127.0.0.1"

IO.puts("ping:  #{inspect(Node.ping(rust))}")
IO.puts("nodes: #{inspect(Node.list())}")
IO.puts("rpc:   #{inspect(:rpc.call(rust, :hello, :greet, ["Ada"]))}")

for text <- ["hello", "again"],
    do: IO.puts("call:  #{inspect(GenServer.call({:echo, rust}, text))}")
