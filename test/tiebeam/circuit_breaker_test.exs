defmodule Tiebeam.CircuitBreakerTest do
  use ExUnit.Case, async: true
  doctest Tiebeam.CircuitBreaker

  import Support.Eventually

  alias Tiebeam.{CircuitBreaker, Retry}

  defp start(options) do
    name = :"#{__MODULE__}.#{System.unique_integer([:positive])}"
    start_supervised!({CircuitBreaker, [name: name] ++ options}, id: name)
    name
  end

  defp fail(breaker), do: CircuitBreaker.call(breaker, fn -> {:error, :noproc} end)

  test "an open breaker rejects calls during the cooldown" do
    breaker = start(failures: 2, cooldown: 50)
    assert CircuitBreaker.call(breaker, fn -> :pong end) == :pong
    fail(breaker)
    assert CircuitBreaker.state(breaker) == :closed
    fail(breaker)
    # On a slow machine the breaker may be half open by the next line.
    result = CircuitBreaker.call(breaker, fn -> {:error, :noproc} end)

    assert match?({:error, {:open, wait}} when wait in 0..50, result) or
             result == {:error, :noproc}

    eventually(fn -> CircuitBreaker.state(breaker) == :half_open end)
    assert CircuitBreaker.call(breaker, fn -> {:ok, 1} end) == {:ok, 1}
    assert CircuitBreaker.state(breaker) == :closed
  end

  test "a predicate that fails ends the trial, and does not hide a raised error" do
    breaker = start(failures: 1, cooldown: 1)
    fail(breaker)
    eventually(fn -> CircuitBreaker.state(breaker) == :half_open end)
    error = {:erpc, :noconnection}
    call = &CircuitBreaker.call(breaker, &1, outage?: &2)

    for outage? <- [fn :timeout -> true end, &exit/1, &throw/1] do
      assert catch_error(call.(fn -> :erlang.error(error) end, outage?)) == error
    end

    assert catch_exit(call.(fn -> {:error, :declined} end, &exit/1)) == :declined
    assert CircuitBreaker.call(breaker, fn -> :ok end) == :ok
    assert CircuitBreaker.state(breaker) == :closed
  end

  test "nil options use the defaults" do
    missing = Application.get_env(:my_app, :missing)
    breaker = start(failures: missing, cooldown: missing, trials: missing)
    for _ <- 1..5, do: fail(breaker)
    assert CircuitBreaker.state(breaker) == :open
  end

  test "exits count as failures, but exceptions do not" do
    breaker = start(failures: 2)

    for _ <- 1..3,
        do:
          assert_raise(RuntimeError, fn -> CircuitBreaker.call(breaker, fn -> raise "no" end) end)

    for _ <- 1..3,
        do: assert(catch_throw(CircuitBreaker.call(breaker, fn -> throw(:ball) end)) == :ball)

    for _ <- 1..3, do: CircuitBreaker.call(breaker, fn -> {:error, :not_enough_money} end)
    assert CircuitBreaker.state(breaker) == :closed

    for _ <- 1..2 do
      exit =
        catch_exit(
          CircuitBreaker.call(breaker, fn -> GenServer.call(:nobody_has_this_name, :ping) end)
        )

      assert {:noproc, _} = exit
    end

    assert CircuitBreaker.state(breaker) == :open
  end

  test "calls that a running Rust server fails are no outage, unless it drops them" do
    breaker = start(failures: 1)
    call = &catch_exit(CircuitBreaker.call(breaker, fn -> exit({&1, {GenServer, :call, []}}) end))

    for reason <- [{:bad_request, ""}, {:bad_reply, ""}, {:"$tiebeam_version", {"a", 1}, nil}] do
      assert {^reason, _} = call.(reason)
      assert {:error, _} = CircuitBreaker.call(breaker, fn -> {:error, {:down, reason}} end)
      assert CircuitBreaker.state(breaker) == :closed
    end

    call.({:no_reply, ""})
    assert CircuitBreaker.state(breaker) == :open
  end

  test "a success resets failures, and :outage? classifies them" do
    breaker = start(failures: 2)
    fail(breaker)
    CircuitBreaker.call(breaker, fn -> :ok end)
    fail(breaker)
    assert CircuitBreaker.state(breaker) == :closed

    CircuitBreaker.call(breaker, fn -> {:error, :econnrefused} end,
      outage?: &(&1 == :econnrefused)
    )

    assert CircuitBreaker.state(breaker) == :open
  end

  test "a killed trial caller releases its permit" do
    breaker = start(failures: 1, cooldown: 0)
    fail(breaker)
    parent = self()

    caller =
      spawn(fn ->
        CircuitBreaker.call(breaker, fn ->
          send(parent, :tried)
          Process.sleep(:infinity)
        end)
      end)

    assert_receive :tried
    assert CircuitBreaker.call(breaker, fn -> :pong end) == {:error, {:open, 0}}
    Process.exit(caller, :kill)
    eventually(fn -> CircuitBreaker.call(breaker, fn -> :pong end) == :pong end)
    assert CircuitBreaker.state(breaker) == :closed
  end

  @tag :extended
  test "a trial that never ends is followed by another" do
    breaker = start(failures: 1, cooldown: 0)
    fail(breaker)
    parent = self()

    hang = fn ->
      send(parent, :tried)
      Process.sleep(:infinity)
    end

    start_supervised!({Task, fn -> CircuitBreaker.call(breaker, hang) end})
    assert_receive :tried
    eventually(fn -> CircuitBreaker.call(breaker, fn -> :pong end) == :pong end)
    assert CircuitBreaker.state(breaker) == :closed
  end

  test "retries stop when the breaker opens" do
    breaker = start(failures: 3)
    {:ok, attempts} = Agent.start_link(fn -> 0 end)

    result =
      Retry.run(Retry.new(attempts: 100, delay: 1, max: 1), fn ->
        CircuitBreaker.call(breaker, fn ->
          Agent.update(attempts, &(&1 + 1))
          {:error, :noproc}
        end)
      end)

    assert {:error, {:open, _}} = result
    assert Agent.get(attempts, & &1) == 3
  end

  test "an unknown breaker raises" do
    assert_raise ArgumentError, ~r/circuit breaker NoSuchBreaker is not running/, fn ->
      CircuitBreaker.call(NoSuchBreaker, fn -> :ok end)
    end
  end
end
