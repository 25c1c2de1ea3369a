defmodule Tiebeam.NativeTest do
  # The sans-I/O core behind the NIFs, on a virtual clock: events in, actions out.
  use ExUnit.Case, async: true

  alias Support.SimulatedCore
  alias Tiebeam.{Member, Native}

  defp new(settings \\ %{}) do
    cluster = SimulatedCore.new(:a@h, Map.merge(%{incarnation: 5, seed: 7}, settings))
    {[notify: {:up, %Member{}}], _deadline} = Native.step(cluster, 0, [:woke])
    cluster
  end

  # Returns the messages to `node`, in order.
  defp sent(actions, node), do: for({:send, ^node, bytes} <- actions, do: bytes)

  defp notices(actions),
    do: for({:notify, notice} when elem(notice, 0) != :log <- actions, do: notice)

  # Connects :a@h and :b@h and passes messages until both are silent. Returns the notices of both.
  defp connect(a, b, now) do
    {for_b, _} = Native.step(a, now, [{:connected, :b@h, true}])
    {for_a, _} = Native.step(b, now, [{:connected, :a@h, true}])
    exchange({a, for_b}, {b, for_a}, now, {notices(for_b), notices(for_a)})
  end

  defp exchange({a, from_a}, {b, from_b}, now, {notices_a, notices_b} = notices) do
    case {sent(from_a, :b@h), sent(from_b, :a@h)} do
      {[], []} ->
        notices

      {for_b, for_a} ->
        {from_a, _} = Native.step(a, now, Enum.map(for_a, &{:received, :b@h, &1}))
        {from_b, _} = Native.step(b, now, Enum.map(for_b, &{:received, :a@h, &1}))

        exchange(
          {a, from_a},
          {b, from_b},
          now,
          {notices_a ++ notices(from_a), notices_b ++ notices(from_b)}
        )
    end
  end

  test "step/3 returns ordered actions and the next deadline" do
    cluster = new()

    assert {[{:send, :b@h, <<1, 1, _::binary>>}, {:send, :c@h, <<1, 1, _::binary>>}], deadline} =
             Native.step(cluster, 10_000, [
               {:connected, :b@h, true},
               {:connected, :c@h, false},
               {:hidden, :c@h}
             ])

    assert deadline in 10_000..1_010_000
    assert {[], ^deadline} = Native.step(cluster, 10_001, [])
  end

  test "two cores discover each other" do
    a = new(%{metadata: "zone=1"})
    b = new(%{node: :b@h, incarnation: 6})
    {notices_a, notices_b} = connect(a, b, 1_000)

    assert [{:up, %Member{node: :b@h, kind: :beam, status: :alive, creation: 1, incarnation: 6}}] =
             notices_a

    assert [{:up, %Member{node: :a@h, incarnation: 5, metadata: "zone=1", round_trip: nil}}] =
             notices_b

    assert Native.view(a) == Native.view(b)
  end

  test "a foreign cluster is rejected by name" do
    {notices_a, notices_b} = connect(new(), new(%{node: :b@h, cluster: "blue"}), 1)
    assert notices_a == [{:refused, :b@h, "blue"}]
    assert notices_b == [{:refused, :a@h, "default"}]
  end

  test "a silent member becomes suspect, then down" do
    [a, b] = [new(), new(%{node: :b@h})]
    connect(a, b, 1_000)
    {actions, deadline} = Native.step(a, 2_000, [{:disconnected, :b@h}])
    notices = notices(actions) ++ wake(a, deadline, 60_000_000)

    assert [{:suspect, %Member{node: :b@h}}, {:down, %Member{node: :b@h, status: :dead}} | _] =
             notices
  end

  # Wakes the core at every deadline until `until`, and returns the notices.
  defp wake(cluster, deadline, until, notices \\ []) do
    if deadline > until do
      notices
    else
      {actions, next} = Native.step(cluster, deadline, [:woke])
      wake(cluster, next, until, notices ++ notices(actions))
    end
  end

  test "a plain node joins once its kernel replies" do
    cluster = new()
    {_hello, deadline} = Native.step(cluster, 1_000, [{:connected, :p@h, true}])
    {now, probe} = until_observed(cluster, deadline)

    assert {actions, _} = Native.step(cluster, now, [{:observed, :p@h, probe}])
    assert [{:up, %Member{node: :p@h, kind: :plain, status: :alive}}] = notices(actions)
  end

  defp until_observed(cluster, deadline) do
    {actions, next} = Native.step(cluster, deadline, [:woke])

    case List.keyfind(actions, :observe, 0) do
      {:observe, :p@h, probe} -> {deadline, probe}
      nil -> until_observed(cluster, next)
    end
  end

  test "a hidden node is not observed" do
    cluster = new()
    {_hello, deadline} = Native.step(cluster, 1_000, [{:connected, :p@h, false}])

    for _ <- 1..20, reduce: deadline do
      deadline ->
        {actions, next} = Native.step(cluster, deadline, [:woke])
        refute List.keyfind(actions, :observe, 0)
        next
    end
  end

  test "a dead but connected member is evicted" do
    timing = Native.timing(:fast)

    [a, b, c] =
      for node <- [:a@h, :b@h, :c@h], do: new(%{node: node, evict: true, timing: timing})

    connect(a, b, 1_000)
    # The third node is alive all the time, so that the first one sees a majority.
    {from_a, _} = Native.step(a, 1_500, [{:connected, :c@h, true}])
    {from_c, _} = Native.step(c, 1_500, [{:connected, :a@h, true}])
    trial(a, c, from_a, from_c, 1_500, [])
  end

  # Simulates the responsive third node, and the driver of the first node, whose connection to the
  # second carries no data.
  defp trial(a, c, from_a, from_c, now, seen) do
    seen =
      Enum.uniq(seen ++ for(action <- from_a, elem(action, 0) in [:sample, :evict], do: action))

    cond do
      {:evict, :b@h} in seen ->
        assert seen == [{:sample, :b@h}, {:evict, :b@h}]

      now > 20_000_000 ->
        flunk("not evicted: #{inspect(seen)}")

      true ->
        sampled = for {:sample, node} <- from_a, do: {:sampled, node, 7}
        for_a = sampled ++ for(bytes <- sent(from_c, :a@h), do: {:received, :c@h, bytes})
        for_c = for bytes <- sent(from_a, :c@h), do: {:received, :a@h, bytes}
        now = now + 5_000
        {from_a, _} = Native.step(a, now, [:woke | for_a])
        {from_c, _} = Native.step(c, now, [:woke | for_c])
        trial(a, c, from_a, from_c, now, seen)
    end
  end

  test "each command gets exactly one reply" do
    assert {actions, _} =
             Native.step(new(), 1, [
               {:asked, 7, {:set_metadata, "x"}},
               {:asked, 8, {:set_metadata, String.duplicate("x", 513)}},
               {:asked, 9, {:broadcast, "news"}}
             ])

    assert [{:answer, 7, :done}, {:answer, 8, {:too_long, 513, 512}}, {:answer, 9, :done}] =
             Enum.filter(actions, &(elem(&1, 0) == :answer))

    assert [{:updated, %Member{node: :a@h, metadata: "x"}}] = notices(actions)
  end

  test "a broadcast notifies the other members" do
    [a, b] = [new(), new(%{node: :b@h})]
    connect(a, b, 1_000)
    {actions, deadline} = Native.step(a, 2_000, [{:asked, 1, {:broadcast, <<0, 255>>}}])
    {later, _} = Native.step(a, deadline, [:woke])
    events = for bytes <- sent(actions ++ later, :b@h), do: {:received, :a@h, bytes}
    {actions, _} = Native.step(b, deadline, events)
    assert {:broadcast, :a@h, <<0, 255>>} in notices(actions)
  end

  test "a late timer reports a stall and degrades health" do
    cluster = new()
    {_, deadline} = Native.step(cluster, 1_000, [])
    {actions, _} = Native.step(cluster, deadline + 3_000_999, [:woke])
    assert [{:stalled, 3_000}, {:health, multiplier}] = notices(actions)

    assert Native.health(cluster) == %{
             multiplier: multiplier,
             stalls: 1,
             minority: false,
             group: :none
           }

    assert multiplier > 1
  end

  test "metrics/1 returns counters" do
    [a, b] = [new(), new(%{node: :b@h})]
    connect(a, b, 1_000)
    metrics = Native.metrics(a)
    assert map_size(metrics) == 19 and Enum.all?(Map.values(metrics), &is_integer/1)
    assert metrics.sent > 0 and metrics.received > 0 and metrics.received_bytes > 0
  end

  test "invalid bytes produce a notice" do
    assert {[
              _hello,
              {:notify, {:ignored, :b@h, "malformed: unexpected end of input (at byte 0)"}}
            ], _} = Native.step(new(), 1, [{:connected, :b@h, true}, {:received, :b@h, ""}])
  end

  test "a brief step defers slow events" do
    cluster = new()
    long = {:received, :b@h, String.duplicate("x", 20_000)}
    assert {[], _deadline, [^long, :woke]} = Native.step_briefly(cluster, 1, [long, :woke])
    assert {[{:notify, {:ignored, :b@h, _}}], _deadline} = Native.step(cluster, 1, [long, :woke])
  end

  test "a brief step defers a leave" do
    assert {[], _deadline, [{:asked, 1, :leave}]} =
             Native.step_briefly(new(), 1, [{:asked, 1, :leave}])
  end

  test "a closed cluster refuses steps" do
    cluster = new()
    assert Native.close(cluster) == :ok
    assert catch_error(Native.step(cluster, 1, [:woke])) == :closed
  end

  test "leaving replies and clears the deadline" do
    assert {[
              {:notify, {:left, %Member{status: :left}}},
              {:answer, 42, :left},
              {:answer, 43, :left}
            ], nil} =
             Native.step(new(), 1, [{:asked, 42, :leave}, {:asked, 43, {:set_metadata, ""}}])
  end

  test "an invalid node name is skipped" do
    # The formatter of Elixir 1.14 would unquote a literal, which later versions then reject.
    for invalid <- [:odd, String.to_atom("日本@h")] do
      assert {[{:send, :b@h, _}], _} =
               Native.step(new(), 1, [
                 {:connected, invalid, true},
                 {:sampled, invalid, 5},
                 {:connected, :b@h, true}
               ])
    end
  end

  test "invalid settings return an error message" do
    assert Native.new(%{SimulatedCore.settings(:a@h) | cluster: ""}) ==
             {:error, "the cluster ID must have 1 to 255 bytes, got 0"}

    assert {:error, "node name \"a\" is not" <> _} = Native.new(SimulatedCore.settings(:a))
  end

  test "misuse raises and leaves the cluster usable" do
    cluster = new()

    for event <- [
          :slept,
          {:connected, "b@h", true},
          {:connected, :b@h},
          {:connected, :b@h, 1},
          {:received, :b@h, :bytes},
          {:observed, :b@h, -1},
          {:sampled, :b@h, :none},
          {:asked, -1, :leave},
          {:asked, 1, :stay},
          {:asked, 1, {:broadcast, :a}},
          {:asked, 1, {:tell, ""}},
          5
        ] do
      assert_raise ArgumentError, fn -> Native.step(cluster, 1, [event]) end
    end

    assert_raise ArgumentError, fn -> Native.step(make_ref(), 1, []) end
    assert_raise ArgumentError, fn -> Native.new(%{}) end
    assert_raise ArgumentError, fn -> Native.timing(:slow) end
    assert [%Member{node: :a@h}] = Native.view(cluster)
  end
end
