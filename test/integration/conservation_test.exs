# Without a crash, nothing is lost. Every feature that takes casts or keeps state is under load,
# while hosts join, drain and stop gracefully. Afterwards each acknowledged item is in exactly one
# state, in the order of its key. `Support.Conservation.Host` lists the features.
#
# The seed chooses the steps and the requests, but not how they interleave.
defmodule ConservationTest do
  use Support.NodeCase

  import Support.Conservation.Nodes, only: [join: 2, on: 4, stop: 1]

  alias Support.Conservation.{Host, Nodes, Observer}
  alias Support.FailureLog
  alias Tiebeam.Placement

  @moduletag :extended
  @moduletag timeout: 1_200_000

  @patience 120_000

  # Features that a node can use without running them.
  @remote ~w(children eventual on_demand ring pool singleton keys)a

  test "Elixir and Rust hosts conserve what they acknowledged" do
    run([:beam, :rust], 0, 1)
  end

  for kinds <- [[:beam, :beam], [:rust, :rust], [:beam, :rust]], offset <- 1..3 do
    @tag :full
    test "hosts #{inspect(kinds)} conserve what they acknowledged, run #{offset}" do
      run(unquote(kinds), unquote(offset), 3)
    end
  end

  # Each round adds hosts of these kinds, drains one host, and stops as many as it has added.
  defp run(kinds, offset, rounds) do
    seed = ExUnit.configuration()[:seed]
    FailureLog.note("replay with --seed #{seed}")
    :rand.seed(:exsss, {seed, offset, 0})

    observer = Nodes.start_observer(seed + offset)
    :ok = on(observer, Observer, :receive_outboxes, [true])
    hosts = for kind <- Enum.uniq(kinds), do: join(observer, kind)

    for %{kind: kind} <- hosts, feature <- Host.features(kind) do
      if feature in [:children, :eventual],
        do: on(observer, Observer, :start_children, [feature, kind])

      if feature in @remote,
        do: on(observer, Observer, :start_load, [feature, kind, observer.node])
    end

    Enum.each(hosts, &start_loads(observer, &1))
    hosts = Enum.reduce(1..rounds, hosts, fn _round, hosts -> deploy(observer, hosts, kinds) end)
    on(observer, Observer, :stop_loads, [])

    faults = await_audit(observer, hosts, System.monotonic_time(:second) + 30)
    FailureLog.note("acknowledged: #{inspect(on(observer, Observer, :progress, []))}")
    assert faults == %{}, "with --seed #{seed}: #{inspect(faults, pretty: true)}"
  end

  defp deploy(observer, old, kinds) do
    await_progress(observer)

    new =
      for kind <- Enum.shuffle(kinds), do: tap(join(observer, kind), &start_loads(observer, &1))

    await_progress(observer)

    drained = Enum.random(old ++ new)
    FailureLog.note("draining #{drained.node}")
    assert on(observer, Placement, :drain, [Conservation, drained.node, @patience]) == :ok
    await_progress(observer)

    # The old hosts always stop, and one host of each kind stays.
    staying = new |> Enum.shuffle() |> Enum.uniq_by(& &1.kind)

    if drained in staying or Enum.random([true, false]),
      do: :ok = on(observer, Placement, :uncordon, [Conservation, drained.node])

    # The messages of the outboxes must survive their senders.
    :ok = on(observer, Observer, :receive_outboxes, [false])

    for hosts <- Enum.chunk_every(Enum.shuffle((old ++ new) -- staying), Enum.random(1..2)) do
      FailureLog.note("stopping #{Enum.map_join(hosts, " and ", & &1.node)}")
      # The backlogs of all features coincide, and the items queue up behind them.
      for kind <- Enum.uniq(kinds), do: on(observer, Observer, :occupy, [kind, 5, 100])
      hosts |> Enum.map(&Task.async(fn -> stop(&1) end)) |> Task.await_many(:infinity)
      await_progress(observer)
    end

    :ok = on(observer, Observer, :receive_outboxes, [true])
    staying
  end

  defp start_loads(observer, host) do
    for feature <- Host.features(host.kind),
        do: on(observer, Observer, :start_load, [feature, host.kind, host.node])
  end

  defp await_progress(observer) do
    before = on(observer, Observer, :progress, [])

    eventually(
      fn ->
        progress = on(observer, Observer, :progress, [])
        Enum.all?(progress, fn {feature, count} -> count >= before[feature] + 30 end)
      end,
      @patience
    )
  end

  # Casts may still be queued.
  defp await_audit(observer, hosts, deadline) do
    faults = on(observer, Observer, :audit, [hosts])

    if faults == %{} or System.monotonic_time(:second) > deadline do
      faults
    else
      Process.sleep(500)
      await_audit(observer, hosts, deadline)
    end
  end
end
