defmodule Support.Witness do
  @moduledoc """
  A witness in the tests' VM, and the `Tiebeam.Witness` with which nodes reach it.

  The protocol is one line of tab-separated fields per connection, so that the Rust examples can
  speak it too.
  """
  @behaviour Tiebeam.Witness

  @socket [:binary, packet: :line, active: false, buffer: 4096]

  @doc "Starts an empty witness. Pass its `:option` as `:witness`."
  def start do
    {:ok, listener} = :gen_tcp.listen(0, [ip: {127, 0, 0, 1}] ++ @socket)
    {:ok, port} = :inet.port(listener)
    state = fn -> %{record: nil, at: 0, available?: true, primary: nil} end
    store = ExUnit.Callbacks.start_supervised!({Agent, state}, id: make_ref())
    ExUnit.Callbacks.start_supervised!({Task, fn -> serve(listener, store) end}, id: make_ref())
    %{store: store, port: port, option: {__MODULE__, port: port}}
  end

  @doc "Makes all calls fail, or succeed again."
  def set_available(witness, available?),
    do: Agent.update(witness.store, &%{&1 | available?: available?})

  @doc "Forwards all calls to another witness, as to a primary database."
  def follow(witness, primary), do: Agent.update(witness.store, &%{&1 | primary: primary.store})

  @doc "Continues with a copy of the primary's record. Neither sees the other's later swaps."
  def promote(witness),
    do: Agent.update(witness.store, &Agent.get(&1.primary, fn copy -> copy end))

  defp serve(listener, store) do
    with {:ok, socket} <- :gen_tcp.accept(listener) do
      # A frozen caller must not block the others.
      spawn_link(fn -> reply(socket, store) end)
      serve(listener, store)
    end
  end

  defp reply(socket, store) do
    with {:ok, line} <- :gen_tcp.recv(socket, 0) do
      store = Agent.get(store, & &1.primary) || store
      reply = Agent.get_and_update(store, &handle(fields(line), &1))
      :gen_tcp.send(socket, [Enum.join(reply, "\t"), ?\n])
    end

    :gen_tcp.close(socket)
  end

  defp handle(_request, %{available?: false} = state), do: {["down"], state}
  defp handle(["read"], %{record: nil} = state), do: {["empty"], state}
  defp handle(["read"], state), do: {["found", now() - state.at, state.record], state}

  defp handle(["swap", expected, record], state) do
    if expected == (state.record || ""),
      do: {["swapped"], %{state | record: record, at: now()}},
      else: {["conflict"], state}
  end

  defp now, do: System.monotonic_time(:millisecond)
  defp fields(line), do: line |> String.trim_trailing("\n") |> String.split("\t")

  @impl true
  def init(options), do: Keyword.fetch!(options, :port)

  @impl true
  def read(port, _cluster) do
    case request(port, ["read"]) do
      ["found", age, record] -> {:ok, record, String.to_integer(age)}
      ["empty"] -> :not_found
      ["down"] -> {:error, "the test witness is down"}
    end
  end

  @impl true
  def swap(port, _cluster, expected, record) do
    case request(port, ["swap", expected, record]) do
      ["swapped"] -> :ok
      ["conflict"] -> :conflict
      ["down"] -> {:error, "the test witness is down"}
    end
  end

  defp request(port, request) do
    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port, @socket)
    :ok = :gen_tcp.send(socket, [Enum.join(request, "\t"), ?\n])
    {:ok, line} = :gen_tcp.recv(socket, 0)
    fields(line)
  end
end
