defmodule Support.Caller do
  @moduledoc "A process on a peer that runs calls for a test and keeps the messages it receives."

  alias Support.Beam

  def start(peer) do
    Map.put(peer, :pid, Beam.on(peer, :erlang, :spawn, [__MODULE__, :loop, []]))
  end

  def run(%{pid: pid} = caller, module, function, arguments),
    do: Beam.on(caller, GenServer, :call, [pid, {module, function, arguments}, :infinity])

  def messages(caller), do: elem(Beam.on(caller, Process, :info, [caller.pid, :messages]), 1)

  def loop do
    receive do
      {:"$gen_call", from, {module, function, arguments}} ->
        GenServer.reply(from, apply(module, function, arguments))
    end

    loop()
  end
end
