# One deadline bounds the stop of a whole node, which runs every feature of
# `Support.Conservation.Host`.
defmodule ShutdownTest do
  use Support.NodeCase

  import Support.Conservation.Nodes, only: [on: 4]

  alias Support.Conservation.{Host, Nodes, Observer}
  alias Tiebeam.Test

  @moduletag :extended
  @moduletag timeout: 600_000

  # For the exit of the OS process, in milliseconds. OTP's own stop uses up much of it, so the tests
  # that rely on it need an idle host.
  @margin 3_000

  # How long a hung step would take without a shorter grace period.
  @stall_timeout 18_000

  @hung 3_600_000

  setup do
    %{observer: Nodes.start_observer(0)}
  end

  for kind <- [:beam, :rust] do
    @tag :full
    test "an idle #{kind} node stops within about three seconds", %{observer: observer} do
      {time, log} = observer |> start_host(unquote(kind), []) |> timed_stop()
      assert time < 3_000 + @margin
      refute log =~ "dropped"
    end

    test "its grace period ends the stop of a #{kind} node, and is named", %{observer: observer} do
      {time, log} = stop_hung(observer, unquote(kind), 3_000)
      assert time < @stall_timeout
      assert log =~ "shutdown_grace_period"
      assert log =~ "1 undelivered messages are lost"
    end

    @tag :full
    test "a #{kind} node stops within its grace period", %{observer: observer} do
      {time, _log} = stop_hung(observer, unquote(kind), 3_000)
      assert time < 3_000 + @margin
    end

    @tag :full
    test "a #{kind} node that makes no progress stops within 25 s", %{observer: observer} do
      host = start_host(observer, unquote(kind), [])
      on(observer, Observer, :occupy, [host.kind, 1, @hung])
      add(host, :outbox, 1)
      Test.pause_node(observer)

      {time, _log} = timed_stop(host)
      assert time < 25_000 + @margin
    end

    @tag :full
    test "callbacks of 12 s cost a stopping #{kind} node no state", %{observer: observer} do
      host = start_host(observer, unquote(kind), [])
      for feature <- [:children, :ring], do: add(host, feature, 7)
      on(observer, Observer, :occupy, [host.kind, 1, 12_000])
      Nodes.stop(host)
      assert_kept(observer, host.kind, 7)
    end

    @tag :full
    test "endless backlogs give way to the states of a #{kind} node", %{observer: observer} do
      host = start_host(observer, unquote(kind), shutdown_grace_period: 15_000)
      for feature <- [:children, :ring], do: add(host, feature, 7)
      on(observer, Observer, :occupy, [host.kind, 1_000, 20])

      {time, log} = timed_stop(host)
      assert time < 15_000 + @margin
      assert log =~ "shutdown_grace_period"
      assert_kept(observer, host.kind, 7)
    end
  end

  defp start_host(observer, kind, options) do
    host = Nodes.join(observer, kind, options)

    for feature <- Host.features(kind),
        feature in [:children, :eventual],
        do: on(observer, Observer, :start_children, [feature, kind])

    Map.put(host, :observer, observer)
  end

  defp add(host, feature, item) do
    call = [{:"#{feature}_client", host.node}, {feature, [{:call, 0, item}]}, :infinity]
    assert on(host.observer, GenServer, :call, call) == [item]
  end

  defp stop_hung(observer, kind, grace_period) do
    host = start_host(observer, kind, shutdown_grace_period: grace_period)
    on(observer, Observer, :occupy, [host.kind, 1, @hung])
    add(host, :outbox, 1)
    timed_stop(host)
  end

  defp timed_stop(host) do
    {microseconds, log} = :timer.tc(fn -> Nodes.stop(host) end)
    {div(microseconds, 1_000), log}
  end

  defp assert_kept(observer, kind, item) do
    Nodes.join(observer, kind)

    for feature <- [:children, :ring] do
      request = [feature, kind, observer.node, :call, 0, :items]
      assert {feature, on(observer, Host, :request, request)} == {feature, {:ok, [item]}}
    end
  end
end
