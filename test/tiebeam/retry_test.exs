defmodule Tiebeam.RetryTest do
  use ExUnit.Case, async: true
  doctest Tiebeam.Retry

  alias Tiebeam.Retry

  # Returns the result of `run`, and how often the function was called.
  defp counted(policy, result, retryable) do
    {:ok, count} = Agent.start_link(fn -> 0 end)

    call = fn ->
      Agent.update(count, &(&1 + 1))
      result
    end

    result = if retryable, do: Retry.run(policy, call, retryable), else: Retry.run(policy, call)
    {Agent.get(count, & &1), result}
  end

  test "only errors without side effects are retried" do
    policy = Retry.new(attempts: 4, delay: 1)
    assert counted(policy, {:error, :busy}, nil) == {4, {:error, :busy}}
    assert counted(policy, {:error, {:busy, 4_096}}, nil) == {4, {:error, {:busy, 4_096}}}

    assert counted(policy, {:error, {:noconnection, :a@b}}, nil) ==
             {4, {:error, {:noconnection, :a@b}}}

    assert counted(policy, {:error, :timeout}, nil) == {1, {:error, :timeout}}
    assert counted(policy, {:error, :timeout}, &(&1 == :timeout)) == {4, {:error, :timeout}}
    assert counted(policy, :error, nil) == {1, :error}
    assert counted(Retry.new(attempts: 1), {:error, :busy}, nil) == {1, {:error, :busy}}
  end

  test "a refusal of a Rust node is retried, and raised after the last attempt" do
    refusal = {:exception, {:draining, "retry on another node"}, []}

    for {error, attempts} <- [{refusal, 3}, {{:erpc, :timeout}, 1}, {:badarg, 1}] do
      count = :counters.new(1, [])

      call = fn ->
        :counters.add(count, 1, 1)
        :erlang.error(error)
      end

      assert catch_error(Retry.run(Retry.new(delay: 0), call)) == error
      assert :counters.get(count, 1) == attempts
    end
  end

  test "a raised outage is retried only if it had no effect and the predicate agrees" do
    refusal = {:exception, {:draining, "retry on another node"}, []}
    always = fn _reason -> true end

    for {error, retryable?, attempts} <- [
          {{:erpc, :timeout}, always, 1},
          {{:erpc, :noconnection}, always, 1},
          {%Tiebeam.RustService.Error{reason: :timeout}, always, 1},
          {refusal, always, 3},
          {refusal, fn _reason -> false end, 1},
          {refusal, fn :timeout -> true end, 1}
        ] do
      count = :counters.new(1, [])

      call = fn ->
        :counters.add(count, 1, 1)
        :erlang.error(error)
      end

      assert catch_error(Retry.run(Retry.new(delay: 0), call, retryable?)) == error
      assert :counters.get(count, 1) == attempts
    end
  end

  test "delays are computed on demand" do
    Process.flag(:max_heap_size, 1_000_000)
    policy = Retry.new(attempts: 4_294_967_295, delay: 0)
    call = fn error -> fn -> if Process.put(error, true), do: :ok, else: {:error, error} end end
    assert Retry.run(policy, call.(:busy)) == :ok
    assert Tiebeam.Registry.API.Backoff.with_policy(call.({:taken, self()}), policy) == :ok
  end

  test "every jitter stays within its bounds" do
    for jitter <- [:none, :full, :equal, :decorrelated], random <- [0.0, 0.3, 1.0] do
      policy = Retry.new(attempts: 50, delay: 100, max: 2_000, jitter: jitter)
      delays = Retry.delays(policy, fn -> random end)
      assert length(delays) == 49
      base = Retry.delays(%{policy | jitter: :none})

      for {delay, base, last} <- Enum.zip([delays, base, [0 | delays]]) do
        case jitter do
          :none -> assert delay == base
          :full -> assert delay in 0..base
          :equal -> assert delay in div(base, 2)..base
          :decorrelated -> assert delay in 100..min(2_000, 3 * max(last, 100))
        end
      end
    end
  end
end
