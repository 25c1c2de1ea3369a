# Soak test: BEAM and Rust nodes are killed, stopped, frozen and disconnected at random.
#
#     TIEBEAM_SOAK_SECONDS=86400 mix test test/conformance/soak_test.exs
#
# Every few seconds the faults pause, the mesh is restored, and all nodes must agree on nodes,
# names, locks and pg members.
defmodule Conformance.SoakTest do
  use Support.NodeCase, async: true
  alias Support.{Mesh, Net, OsProcess, Target}

  @moduletag :extended

  @seconds "TIEBEAM_SOAK_SECONDS" |> System.get_env("0") |> String.to_integer()
  @prefixes [:a, :h, :p, :u, :z]
  @groups [:g1, {:g, 2}, "g3"]
  # A mesh of five nodes on one machine settles in far less than half a minute.
  @timeout 30_000

  if @seconds == 0, do: @tag(skip: "a soak runs for TIEBEAM_SOAK_SECONDS")
  @tag timeout: :infinity
  test "check 75: nodes converge during #{@seconds} s of random faults" do
    seed = "TIEBEAM_SEED" |> System.get_env("#{System.os_time()}") |> String.to_integer()
    :rand.seed(:exsss, seed)
    # The timing depends on the machine, so a replay repeats the plan, but not the exact run.
    IO.puts("soak: TIEBEAM_SEED=#{seed}")
    names = for prefix <- @prefixes, into: %{}, do: {prefix, Net.name("#{prefix}")}
    # The cluster starts with at least one node of each kind.
    kinds =
      for {prefix, at} <- Enum.with_index(@prefixes),
          do: {prefix, Enum.at(Target.kinds(), at) || Enum.random(Target.kinds())}

    cluster = for {prefix, kind} <- kinds, into: %{}, do: {prefix, start(kind, names[prefix])}
    now = System.monotonic_time(:millisecond)
    s = %{cluster: cluster, names: %{}, members: %{}, done: %{}, said: now, began: now}
    s |> rest() |> soak(now + @seconds * 1000) |> log_progress()
  end

  defp soak(s, until) do
    if System.monotonic_time(:millisecond) > until do
      s
    else
      s = s |> work() |> inject_faults(:rand.uniform(5)) |> rest()

      soak(
        if(System.monotonic_time(:millisecond) - s.said > 60_000, do: log_progress(s), else: s),
        until
      )
    end
  end

  # ---- workload: name and group churn, without faults

  defp work(s),
    do:
      Enum.reduce(1..20, s, fn _, s ->
        work(Enum.random([:register, :register, :unregister, :die, :join, :join, :leave]), s)
      end)

  defp work(:register, s) do
    prefix = Enum.random(@prefixes)
    name = {:name, System.unique_integer([:positive])}
    {:yes, pid} = Target.on(s.cluster[prefix], :global_register, [name])
    %{s | names: Map.put(s.names, name, pid)}
  end

  defp work(:unregister, s) do
    case Enum.take_random(s.names, 1) do
      [] ->
        s

      [{name, _}] ->
        :ok = Target.on(random_node(s), :global_unregister, [name])
        %{s | names: Map.delete(s.names, name)}
    end
  end

  defp work(:die, s) do
    case Enum.take_random(s.names, 1) do
      [] ->
        s

      [{name, pid}] ->
        Process.exit(pid, :kill)
        %{s | names: Map.delete(s.names, name)}
    end
  end

  defp work(:join, s) do
    group = Enum.random(@groups)
    pid = Target.on(random_node(s), :pg_join, [group])
    %{s | members: Map.update(s.members, group, [pid], &[pid | &1])}
  end

  defp work(:leave, s) do
    group = Enum.random(@groups)

    case Enum.take_random(s.members[group] || [], 1) do
      [] ->
        s

      [pid] ->
        owner = Enum.find(Map.values(s.cluster), &(&1.node == node(pid)))
        :ok = Target.on(owner, :pg_leave, [group, pid])
        %{s | members: Map.update!(s.members, group, &List.delete(&1, pid))}
    end
  end

  defp random_node(s), do: s.cluster[Enum.random(@prefixes)]

  # ---- faults, which may overlap

  # No process leaves a group in this phase: a BEAM node may send a leave before its initial sync,
  # which crashes OTP's scope.
  defp inject_faults(s, 0), do: s

  defp inject_faults(s, times) do
    if :rand.uniform(3) == 1, do: Process.sleep(:rand.uniform(1_500))
    fault = Enum.random([:kill, :kill, :stop, :freeze, :disconnect, :dial, :dial])
    prefix = Enum.random(@prefixes)
    s = %{s | done: Map.update(s.done, fault, 1, &(&1 + 1))}
    inject_faults(inject_faults(fault, prefix, s), times - 1)
  end

  defp inject_faults(:kill, prefix, s) do
    Target.kill(s.cluster[prefix])
    restart(s, prefix)
  end

  defp inject_faults(:stop, prefix, s) do
    Target.signal(s.cluster[prefix], :TERM)
    OsProcess.await_exit(s.cluster[prefix].process)
    restart(s, prefix)
  end

  defp inject_faults(:freeze, prefix, s) do
    Target.signal(s.cluster[prefix], :STOP)
    Process.sleep(:rand.uniform(2_000))
    Target.signal(s.cluster[prefix], :CONT)
    s
  end

  defp inject_faults(:disconnect, prefix, s) do
    Target.on(s.cluster[prefix], :erlang, :disconnect_node, [
      s.cluster[Enum.random(@prefixes -- [prefix])].node
    ])

    s
  end

  defp inject_faults(:dial, prefix, s) do
    Mesh.dial(s.cluster[prefix], s.cluster[Enum.random(@prefixes -- [prefix])])
    s
  end

  # A node with the same name replaces the old one, perhaps of the other kind.
  defp restart(s, prefix) do
    %{node: node, process: process} = s.cluster[prefix]
    GenServer.stop(process)
    survives? = fn pid -> node(pid) != node end

    s = %{
      s
      | names: Map.filter(s.names, fn {_, pid} -> survives?.(pid) end),
        members:
          Map.new(s.members, fn {group, pids} -> {group, Enum.filter(pids, survives?)} end),
        cluster: Map.put(s.cluster, prefix, start(Enum.random(Target.kinds()), node))
    }

    if :rand.uniform(2) == 1,
      do: Mesh.dial(s.cluster[prefix], s.cluster[Enum.random(@prefixes -- [prefix])])

    s
  end

  defp start(kind, node) do
    target = Target.start(kind, node: node)
    # The test node may not have noticed the old node's exit yet.
    eventually(fn -> is_pid(Target.try_on(target, :erlang, :whereis, [:pg])) end)
    target
  end

  # ---- convergence

  defp rest(s) do
    s = await_mesh(s)
    targets = Map.values(s.cluster)
    details = inspect(s, pretty: true, limit: :infinity)

    try do
      eventually(fn -> Enum.all?(targets, &(Mesh.names(&1) == s.names)) end)
    rescue
      ExUnit.AssertionError ->
        flunk(
          "names: #{inspect(for target <- targets, do: {target.node, Mesh.names(target)})}\n#{details}"
        )
    end

    try do
      eventually(fn -> Enum.all?(targets, &(members(&1) == expected(s))) end)
    rescue
      ExUnit.AssertionError ->
        flunk(
          "members: #{inspect(for target <- targets, do: {target.node, members(target)})}\n#{details}"
        )
    end

    s
  end

  defp members(target),
    do: for(group <- @groups, do: {group, Enum.sort(Target.on(target, :pg_members, [group]))})

  defp expected(s), do: for(group <- @groups, do: {group, Enum.sort(s.members[group] || [])})

  # Restores a full mesh with no locks held. BEAM nodes do not reconnect automatically, so each
  # node dials its missing peers.
  defp await_mesh(s, repairs \\ 0) do
    targets = Map.values(s.cluster)

    try do
      eventually(
        fn ->
          dialled?(targets) and
            Mesh.partitions(targets) == [targets |> Enum.map(& &1.node) |> Enum.sort()]
        end,
        @timeout
      )

      Mesh.await_joined(targets)
      %{s | done: Map.update(s.done, :mended, repairs, &(&1 + repairs))}
    rescue
      error in ExUnit.AssertionError ->
        state =
          for target <- targets,
              do:
                {target.node, Mesh.known(target), Target.on(target, :erlang, :nodes, []),
                 Mesh.locks(target)}

        # A node that dies mid-exchange can leave two connected nodes where only one knows the
        # other. That needs an operator, since OTP's protocol cannot repair it. A stuck lock is a
        # failure.
        details = "#{error.message}\n#{inspect(state, pretty: true)}\n#{inspect(s, pretty: true)}"
        if repairs == 2 or Enum.any?(targets, &(Mesh.locks(&1) != [])), do: flunk(details)
        IO.puts("soak: mended #{inspect(state)}")

        for one <- targets,
            other <- targets,
            one != other,
            other.node not in Mesh.known(one),
            do: Target.on(one, :erlang, :disconnect_node, [other.node])

        await_mesh(s, repairs + 1)
    end
  end

  defp dialled?(targets) do
    missing =
      for one <- targets,
          nodes = Target.on(one, :erlang, :nodes, []),
          other <- targets,
          other != one,
          other.node not in nodes,
          do: {one, other}

    for {one, other} <- missing, do: Mesh.dial(one, other)
    missing == []
  end

  # ---- the report, every minute

  defp log_progress(s) do
    now = System.monotonic_time(:millisecond)

    memory =
      for {_, %{kind: :rust, process: process}} <- s.cluster,
          {:ok, status} <- [File.read("/proc/#{OsProcess.os_pid(process)}/status")],
          [_, kilobytes] <- [Regex.run(~r/VmRSS:\s+(\d+)/, status)],
          do: div(String.to_integer(kilobytes), 1024)

    members = s.members |> Map.values() |> List.flatten() |> length()
    kinds = for {_, target} <- s.cluster, do: target.kind

    IO.puts(
      "soak: #{div(now - s.began, 1000)} s, #{inspect(s.done)}, now #{inspect(Enum.frequencies(kinds))}, " <>
        "#{map_size(s.names)} names, #{members} members, MiB of the Rust nodes: #{Enum.join(memory, ", ")}"
    )

    %{s | said: now}
  end
end
