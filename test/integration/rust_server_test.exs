# A Rust server, as seen by callers on a BEAM node.
defmodule Integration.RustServerTest do
  use Support.Case, async: true, kind: :rust

  setup_all %{u: u} do
    :ok = Target.on(u, :start_stream, [])
  end

  @servers [:stream, :streams]

  test "a task's messages arrive before its reply", %{u: u} do
    for _ <- 1..20 do
      assert GenServer.call({:stream, u.node}, {:parts, 200}, 60_000) == 200
      assert parts() == Enum.to_list(1..200)
    end
  end

  # The reply that `:sys` expects depends on the release that runs this test.
  test ":sys.get_state/1 returns the state", %{u: u} do
    assert :sys.get_state({:stream, u.node}, 60_000) == :undefined
  end

  test "a server detects a caller's timeout", %{u: u} do
    parent = self()

    for server <- @servers do
      assert {:timeout, _} = catch_exit(GenServer.call({server, u.node}, {:wait, parent}, 50))
      assert_receive {:given_up, ^parent}, 60_000
    end
  end

  test "a server detects a pool caller's timeout", %{u: u} do
    parent = self()
    server = {:stream, u.node}

    # A call that times out before its forwarder has run never reaches the server.
    eventually(fn ->
      result = Tiebeam.Net.Forwarder.call([server], {:wait, parent}, 50)
      assert result == [{server, {:error, :timeout}}]
      receive do: ({:waiting, ^parent} -> true), after: (0 -> false)
    end)

    assert_receive {:given_up, ^parent}, 60_000
  end

  test "a server detects a killed caller", %{u: u} do
    parent = self()

    for server <- @servers do
      caller = spawn(fn -> GenServer.call({server, u.node}, {:wait, parent}, :infinity) end)
      assert_receive {:waiting, ^caller}, 60_000
      # A later caller that gives up is reported, and this one is not.
      assert {:timeout, _} = catch_exit(GenServer.call({server, u.node}, {:wait, parent}, 50))
      assert_receive {:given_up, first}, 60_000
      assert first == parent
      Process.exit(caller, :kill)
      assert_receive {:given_up, ^caller}, 60_000
    end
  end

  test "a mistyped request makes the caller exit, and opens no circuit breaker", %{u: u} do
    start_supervised!({Tiebeam.CircuitBreaker, name: __MODULE__, failures: 1})

    for server <- @servers do
      call = fn -> GenServer.call({server, u.node}, {:parts, "many"}, 60_000) end
      assert {{:bad_request, text}, _} = catch_exit(Tiebeam.CircuitBreaker.call(__MODULE__, call))
      assert text =~ "expected u32"
      assert GenServer.call({server, u.node}, {:parts, 0}, 60_000) == 0
    end

    assert Tiebeam.CircuitBreaker.state(__MODULE__) == :closed
    assert Process.info(self(), :messages) == {:messages, []}
  end

  test "a mistyped request makes the caller exit if it is forwarded", %{u: u} do
    proxy =
      spawn(fn ->
        receive do: (call -> send({:stream, u.node}, call))
        Process.sleep(:infinity)
      end)

    assert {{:bad_request, _text}, _} = catch_exit(GenServer.call(proxy, :unknown, 60_000))
    Process.exit(proxy, :kill)
  end

  test "Tiebeam's own callers get an error for a mistyped request", %{u: u} do
    for name <- @servers, server = {name, u.node} do
      assert [{^server, {:error, {:bad_request, _text}}}] =
               Tiebeam.Net.Forwarder.call([server], :unknown, 60_000)

      delivery = {:"$tiebeam_delivery", {<<0::128>>, 1, 1}, :unknown}
      assert {:error, {:bad_request, _text}} = GenServer.call(server, delivery, 60_000)
    end
  end

  defp parts do
    receive do
      {:part, part} -> [part | parts()]
    after
      0 -> []
    end
  end
end
