defmodule Support.RaftHistory do
  @moduledoc """
  Records a timestamped history of a Raft member's leadership, writes, reads and lock holds, and
  checks the histories of all nodes on one machine for consistency.

  The recorder runs on the node itself, or on a companion BEAM node for a Rust node. Times are
  microseconds on the machine's monotonic clock, which all OS processes share. Each result held at
  some instant between its two timestamps.
  """
  import ExUnit.Assertions

  alias Tiebeam.{KV, Leader, Lock}

  # In milliseconds.
  @sample_interval 2
  @write_interval 10
  @read_interval 20
  @hold_time 50
  @timeout 1_000

  @prefix "history:"
  @lock "turns"

  @doc """
  Starts to record: `{:beam, cluster}` is this node, `{:rust, node}` a Rust node with the fixture.
  """
  def start(target) do
    leadership = fn -> sample(target, []) end
    writes = fn -> write(target, 0, 1, []) end
    reads = fn -> read(target, []) end
    holds = fn -> hold_lock(target, []) end
    # `stop/1` expects the parts of a history in this order.
    for loop <- [leadership, writes, reads, holds], do: spawn(fn -> record(loop) end)
  end

  # A failed recorder keeps the reason until it is stopped.
  defp record(loop) do
    loop.()
  catch
    :exit, reason ->
      receive do
        {:stop, caller} -> send(caller, {:failed, self(), reason})
      end
  end

  @doc "Stops the recorder and returns the history."
  def stop(pids) do
    [leadership, writes, reads, holds] = Enum.map(pids, &stop_one/1)
    %{leads: leadership, writes: writes, reads: reads, turns: holds}
  end

  defp stop_one(pid) do
    monitor = Process.monitor(pid)
    send(pid, {:stop, self()})

    receive do
      {:history, ^pid, history} -> history
      {:failed, ^pid, reason} -> exit({:recorder, reason})
      {:DOWN, ^monitor, :process, ^pid, reason} -> exit({:recorder, reason})
    end
  end

  @doc """
  Polls for leadership in a busy loop on all schedulers, to sample the instant at which a frozen
  node resumes. `clock` may differ from the histories' clock.
  """
  def start_polling(target, clock \\ &__MODULE__.now/0) do
    for _ <- 1..System.schedulers_online(), do: spawn(fn -> poll(target, clock, %{}) end)
  end

  @doc """
  Stops it and returns the first and the last sample of each token, in the form of `leads` in a
  history.
  """
  def stop_polling(pids), do: Enum.concat(for pid <- pids, do: pid |> stop_one() |> Enum.concat())

  # Keeps the first and the last sample of each token.
  defp poll(target, clock, seen) do
    since = clock.()
    leadership = leader?(target)
    until = clock.()

    seen =
      case leadership do
        {:ok, token} ->
          sample = {:leads, since, until, token}
          Map.update(seen, token, [sample, sample], fn [first, _last] -> [first, sample] end)

        false ->
          seen
      end

    next(0, Map.values(seen), fn -> poll(target, clock, seen) end)
  end

  @doc "Returns the current time."
  def now, do: :os.perf_counter(:microsecond)

  # Continues after a delay, or replies to a stop request with the history, oldest first.
  defp next(delay, history, continue) do
    receive do
      {:stop, caller} -> send(caller, {:history, self(), Enum.reverse(history)})
    after
      delay -> continue.()
    end
  end

  # Records the samples in which the node led, and each leader that it knew, once:
  # `{:leads, since, until, token}`, `{:believes, term, node}`.
  defp sample(target, history) do
    since = now()
    leadership = leader?(target)
    until = now()

    history =
      case leadership do
        {:ok, token} -> [{:leads, since, until, token} | history]
        false -> history
      end

    history =
      with {:ok, node, term} <- leader(target),
           false <- {:believes, term, node} in Enum.take(history, 2) do
        [{:believes, term, node} | history]
      else
        _ -> history
      end

    next(@sample_interval, history, fn -> sample(target, history) end)
  end

  defp leader?({:beam, cluster}), do: Leader.leader?(cluster)
  defp leader?({:rust, node}), do: :erpc.call(node, :fixture, :leads, [], 30_000)

  defp leader({:beam, cluster}), do: Leader.leader(cluster)
  defp leader({:rust, node}), do: GenServer.call({:tiebeam, node}, :leader, 30_000)

  # Writes increasing numbers to a register that only this process writes. A write without an
  # acknowledgement may still be applied later, so the process then continues with a new register.
  defp write(target, register, number, history) do
    key = "#{@prefix}#{node()}:#{register}"
    since = now()
    reply = put(target, key, number)
    entry = {key, number, since, now(), reply}
    history = [entry | history]
    register = if match?({:ok, _}, reply), do: register, else: register + 1
    next(@write_interval, history, fn -> write(target, register, number + 1, history) end)
  end

  @doc "Writes through a node, like the recorder."
  def put({:beam, cluster}, key, value), do: KV.put(cluster, key, value, timeout: @timeout)

  def put({:rust, node}, key, value),
    do: GenServer.call({:tiebeam, node}, {:kv, :put, key, value}, 30_000)

  # Reads all registers at one instant.
  defp read(target, history) do
    since = now()
    reply = list(target)
    until = now()

    history =
      case reply do
        {:ok, rows} ->
          [{since, until, Map.new(rows, fn {key, value, _} -> {key, value} end)} | history]

        {:error, _} ->
          history
      end

    next(@read_interval, history, fn -> read(target, history) end)
  end

  @doc "Reads all registers through a node, with a linearizable read."
  def list({:beam, cluster}), do: KV.list(cluster, @prefix, timeout: @timeout)
  def list({:rust, node}), do: GenServer.call({:tiebeam, node}, {:kv, :list, @prefix}, 30_000)

  # Repeatedly acquires one lock, recording `{token, granted, until}`. A hold ends just before the
  # release, or when the lock is lost.
  defp hold_lock({:beam, cluster} = target, history) do
    history =
      case Lock.acquire(cluster, @lock, timeout: @timeout) do
        {:ok, token} ->
          granted = now()

          receive do
            {:tiebeam, ^cluster, {:lost, :lock, @lock, ^token}} ->
              [{token, granted, :lost} | history]
          after
            @hold_time ->
              released = now()
              _ = Lock.release(cluster, @lock, token, timeout: @timeout)
              [{token, granted, released} | history]
          end

        {:error, _} ->
          history
      end

    next(@sample_interval, history, fn -> hold_lock(target, history) end)
  end

  # A Rust node does not acquire locks on behalf of other nodes.
  defp hold_lock(target, history),
    do: next(@read_interval, history, fn -> hold_lock(target, history) end)

  @doc """
  Asserts that the histories, `[{node, history}]`, are consistent, and returns a summary:
  `:leaders` is a list of `{node, token}` in the order of the tokens, and the rest are counts.
  """
  def verify(histories) do
    leaders = verify_leaders(histories)
    holds = verify_locks(for {_node, history} <- histories, hold <- history.turns, do: hold)
    writes = for {_node, history} <- histories, write <- history.writes, do: write
    reads = for {_node, history} <- histories, read <- history.reads, do: read
    verify_reads(reads, writes)
    acknowledged = Enum.count(writes, &match?({_, _, _, _, {:ok, _}}, &1))
    %{leaders: leaders, turns: length(holds), writes: acknowledged, reads: length(reads)}
  end

  # Each token belongs to one node, which was the leader at some instant before its first sample
  # ended, and at some instant after its last began. If these intervals overlap for two tokens,
  # there were two leaders.
  defp verify_leaders(histories) do
    samples =
      for {node, history} <- histories,
          {:leads, since, until, token} <- history.leads,
          do: {token, node, since, until}

    claimed = for {token, node, _, _} <- samples, uniq: true, do: {token, node}

    observed =
      for {_, history} <- histories,
          {:believes, term, node} <- history.leads,
          uniq: true,
          do: {term, node}

    leaders = Enum.uniq(claimed ++ observed)

    assert length(leaders) == length(Enum.uniq_by(leaders, &elem(&1, 0))),
           "a term has two leaders: #{inspect(leaders)}"

    terms =
      for {token, samples} <- samples |> Enum.group_by(&elem(&1, 0)) |> Enum.sort() do
        {token, Enum.min(for {_, _, _, until} <- samples, do: until),
         Enum.max(for {_, _, since, _} <- samples, do: since)}
      end

    assert_ordered(terms, "two nodes led at once")
    for {token, node} <- Enum.sort(claimed), do: {node, token}
  end

  # Checks lock holds likewise. A loss precedes its notification, so only the start of a lost hold
  # counts.
  defp verify_locks(holds) do
    holds =
      Enum.sort(
        for {token, granted, until} <- holds,
            do: {token, granted, if(until == :lost, do: granted, else: until)}
      )

    tokens = Enum.map(holds, &elem(&1, 0))
    assert tokens == Enum.uniq(tokens), "a token was granted twice"
    assert_ordered(holds, "two processes had a lock at once")
    holds
  end

  defp assert_ordered(spans, message) do
    for {{_, _, until} = one, {_, since, _} = other} <- Enum.zip(spans, Enum.drop(spans, 1)) do
      assert until < since, "#{message}: #{inspect(one)}, #{inspect(other)}"
    end
  end

  # Checks that the reads, `{since, until, registers}`, are linearizable: each sees all writes
  # acknowledged before it began, none that began after it ended, and everything that earlier
  # reads saw.
  defp verify_reads(reads, writes) do
    started = for {key, number, since, _, _} <- writes, into: %{}, do: {{key, number}, since}

    acknowledged =
      for {key, number, _, until, {:ok, _}} <- writes, do: {until, {:least, %{key => number}}}

    seen = for {_, until, registers} <- reads, do: {until, {:least, registers}}
    read_starts = for {since, _, registers} <- reads, do: {since, {:read, registers}}

    # Sort by time. Reads win ties, because they need not see writes that complete at that
    # instant.
    events =
      Enum.sort_by(acknowledged ++ seen ++ read_starts, fn {time, {message, _}} ->
        {time, message != :read}
      end)

    Enum.reduce(events, %{}, fn
      {_, {:least, registers}}, minimum ->
        Map.merge(minimum, registers, fn _, one, other -> max(one, other) end)

      {time, {:read, registers}}, minimum ->
        old =
          for {key, number} <- minimum,
              Map.get(registers, key, 0) < number,
              do: {key, number, registers[key]}

        assert old == [],
               "a read that began at #{time} is too old (register, at least, read): #{inspect(old)}"

        minimum
    end)

    for {_, until, registers} <- reads, {key, number} <- registers do
      assert started[{key, number}] < until,
             "#{key} was read as #{inspect(number)}, which was not written yet"
    end

    # Each read is a snapshot, so reads must be totally ordered.
    sizes =
      reads
      |> Enum.map(&elem(&1, 2))
      |> Enum.uniq()
      |> Enum.sort_by(&(&1 |> Map.values() |> Enum.sum()))

    for {one, other} <- Enum.zip(sizes, Enum.drop(sizes, 1)), {key, number} <- one do
      assert Map.get(other, key, 0) >= number,
             "two reads show no order of writes: #{inspect(one)}, #{inspect(other)}"
    end
  end
end
