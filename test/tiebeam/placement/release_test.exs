# How a runner releases its child. The test process is the owner.
defmodule Tiebeam.Placement.ReleaseTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.CounterChild, as: Counter
  alias Tiebeam.OTP
  alias Tiebeam.Placement.Worker

  @moduletag :extended
  @moduletag :capture_log

  @stop {:stop, %{grace_period: 100_000, elapsed: 0, stalled: 0}}

  setup context do
    Process.flag(:trap_exit, true)
    worker = %Worker{cluster: nil, kind: :singleton, child: {Counter, 1}}
    runner = Worker.start_link(%{worker | release_timeout: context[:release_timeout]}, 0, nil)
    assert_receive {:worker, ^runner, child, _metadata}
    put_read(runner, fn -> {:state, OTP.take_state(child)} end)
    %{runner: runner, child: child}
  end

  defp put_read(runner, read),
    do: :sys.replace_state(runner, &%{&1 | read_state: {:erlang, :apply, [read, []]}})

  defp request(runner, request, timeout \\ 60_000),
    do: :gen_server.send_request(runner, {:"$tiebeam_call", {self(), :receipt}, timeout, request})

  defp reply(request), do: :gen_server.wait_response(request, 30_000)

  # Keeps the child in a callback until it receives `:signal`, with casts behind it.
  defp block(child, casts) do
    send(child, {:run, &Counter.await_signal/1})
    for _cast <- 1..casts, do: GenServer.cast(child, :up)
  end

  defp poll(runner) do
    test = self()
    request = request(runner, {:run, &(send(test, {:polled, &1}) && {:noreply, &2})})
    assert_receive {:polled, from}
    {request, from}
  end

  test "an optional release of a busy child is declined", %{runner: runner, child: child} do
    block(child, 1)
    send(runner, {:drain, :optional})
    held = request(runner, :up)
    assert_receive {:decline, ^runner}
    send(child, :signal)
    assert reply(held) == {:reply, 2}

    send(runner, {:drain, :optional})
    assert_receive {:drained, ^runner, {:state, {1, 2}}}
  end

  for mode <- [:optional, :drain] do
    test "a child serves again after a failed handoff: #{mode}", %{runner: runner} = context do
      put_read(runner, fn -> OTP.take_state(context.child) && {:failed, "on purpose"} end)
      send(runner, {:drain, unquote(mode)})
      assert reply(request(runner, :up)) == {:reply, 1}
      send(runner, {:drain, @stop})
      assert_receive {:drained, ^runner, {:failed, "on purpose"}}
    end
  end

  @tag release_timeout: 100
  test "a drain waits for a callback, whatever the timeout", %{runner: runner, child: child} do
    block(child, 3)
    send(runner, {:drain, :drain})
    refute_receive {:drained, ^runner, _handoff}, 500
    send(child, :signal)
    assert_receive {:drained, ^runner, {:state, {1, 3}}}
  end

  @tag release_timeout: 10_000
  test "a move awaits what it has admitted, beside urgent calls only", %{runner: runner} do
    {first, first_from} = poll(runner)
    send(runner, {:drain, :drain})
    {poll, from} = poll(runner)
    GenServer.reply(first_from, :goal)
    assert reply(first) == {:reply, :goal}
    eventually(fn -> :sys.get_state(runner).gate.admits == :urgent end)
    request(runner, :up)
    assert reply(request(runner, :up, 5_000)) == {:reply, 1}
    assert reply(request(runner, :up, 5_200)) == {:reply, 2}
    refute_received {:drained, ^runner, _handoff}
    GenServer.reply(from, :goal)
    assert reply(poll) == {:reply, :goal}
    assert_receive {:drained, ^runner, {:state, {1, 2}}}
  end

  @tag release_timeout: 2_000
  test "an endless poll costs a stop no state", %{runner: runner} do
    poll(runner)
    send(runner, {:drain, @stop})
    assert_receive {:drained, ^runner, {:state, {1, 0}}}
  end

  test "a later unit of a stop does not wait anew for an old poll", %{runner: runner} do
    poll(runner)

    :sys.replace_state(runner, fn state ->
      age = fn {number, call} -> {number, put_elem(call, 3, elem(call, 3) - 14_000)} end
      update_in(state.gate.pending, &Map.new(&1, age))
    end)

    send(runner, {:drain, {:stop, %{grace_period: 100_000, elapsed: 14_000, stalled: 0}}})
    assert_receive {:drained, ^runner, {:state, {1, 0}}}, 12_000
  end

  @tag release_timeout: 200
  test "only a stop gives up on a hung child", %{runner: runner, child: child} do
    block(child, 1)
    send(runner, {:release, :drain, :drain})
    send(runner, {:release, :shutdown, @stop})
    assert_receive {:drained, ^runner, :gave_up}
    assert_receive {:EXIT, ^runner, {:shutdown, {:exited, _reason}}}
  end

  if String.to_integer(System.otp_release()) < 28, do: @tag(skip: "needs OTP 28")

  test "a backlog gives way to the state", %{runner: runner, child: child} do
    OTP.allow_priority(child)
    :sys.get_state(child)
    block(child, 3)
    eventually(fn -> Process.info(child, :message_queue_len) == {:message_queue_len, 3} end)
    send(runner, {:drain, {:stop, %{grace_period: 100_000, elapsed: 69_000, stalled: 0}}})
    eventually(fn -> :sys.get_state(runner).loss end)
    send(child, :signal)
    assert_receive {:drained, ^runner, {:state, {1, 0}}}
  end
end
