defmodule Support.FinalState do
  @moduledoc """
  Captures a cluster's final state after a fault as comparable data, with nodes named by role.

  Survivors are a keyword list from roles to targets, or to peers controlled without distribution.
  """
  alias Support.{Beam, Target}

  @doc "Returns how often each test repeats its fault: `TIEBEAM_KILL_ROUNDS`."
  def rounds, do: "TIEBEAM_KILL_ROUNDS" |> System.get_env("1") |> String.to_integer()

  @doc "Returns the kinds of U. BEAM nodes are always among them, for comparison."
  def kinds, do: Enum.uniq([:beam | Target.kinds()])

  @doc "Prints the outcome of a round, if there is more than one."
  def print_outcome(fault, kind, outcome) do
    if rounds() > 1, do: IO.puts("ended: #{inspect(fault)} #{kind} #{inspect(outcome)}")
  end

  @doc """
  Returns each survivor's state once it has been stable for `stable_for` milliseconds, with no
  locks held and no names of dead processes. The state is a keyword list from roles to:

    * `:nodes`: its connected nodes,
    * `:known`: the nodes known to its `global`,
    * `:names`: which of `names` it sees, with the role of the holder's node,
    * `:locks`: its lock table.

  After `timeout` milliseconds, returns the state with any remaining locks and names. `roles` maps
  every node, including dead ones, to its role.
  """
  def await_stable(survivors, roles, names, stable_for \\ 1_000, timeout \\ 20_000) do
    await_stable(
      survivors,
      roles,
      names,
      stable_for,
      System.monotonic_time(:millisecond) + timeout,
      nil
    )
  end

  defp await_stable(survivors, roles, names, stable_for, deadline, previous) do
    now = for {role, target} <- survivors, do: {role, state(target, roles, names)}

    clean? =
      Enum.all?(now, fn {_, seen} ->
        seen.locks == [] and Enum.all?(seen.names, fn {_, owner} -> survivors[owner] end)
      end)

    if (now == previous and clean?) or System.monotonic_time(:millisecond) > deadline do
      now
    else
      Process.sleep(stable_for)
      await_stable(survivors, roles, names, stable_for, deadline, now)
    end
  end

  @doc """
  Returns the state like `await_stable/5`, once the survivors are connected in one of
  `topologies`: keyword lists from roles to the roles of the connected nodes. Fails with the
  actual state if that does not happen.
  """
  def await_topology(survivors, roles, names, topologies, timeout \\ 60_000) do
    await_topology(
      survivors,
      roles,
      names,
      topologies,
      timeout,
      System.monotonic_time(:millisecond) + timeout
    )
  end

  defp await_topology(survivors, roles, names, topologies, timeout, deadline) do
    # Longer than the backoff of OTP's locker.
    now = await_stable(survivors, roles, names, 4_000)
    seen = for {role, %{nodes: nodes}} <- now, do: {role, nodes}

    cond do
      seen in topologies ->
        now

      System.monotonic_time(:millisecond) > deadline ->
        ExUnit.Assertions.flunk("""
        not one of #{inspect(topologies)} within #{timeout} ms:
        #{inspect(now, pretty: true)}
        """)

      true ->
        await_topology(survivors, roles, names, topologies, timeout, deadline)
    end
  end

  defp state(target, roles, names) do
    %{
      nodes: to_roles(call(target, :erlang, :nodes, []), roles),
      known: to_roles(known(target), roles),
      names:
        for(
          name <- names,
          pid = call(target, :global, :whereis_name, [name]),
          is_pid(pid),
          do: {name, roles[node(pid)]}
        ),
      locks: call(target, :ets, :tab2list, [:global_locks])
    }
  end

  # The test node has no role.
  defp to_roles(nodes, roles), do: for(node <- nodes, role = roles[node], do: role) |> Enum.sort()

  @doc "Returns the nodes that the `global` of a target or peer knows."
  def known(%Target{} = target), do: Support.Mesh.known(target)

  def known(peer),
    do: Beam.on(peer, :gen_server, :call, [:global_name_server, :get_known, 20_000])

  defp call(%Target{} = target, module, function, args),
    do: Target.on(target, module, function, args)

  defp call(peer, module, function, args), do: Beam.on(peer, module, function, args)

  @doc """
  Returns the groups of connected nodes that know each other, as lists of roles, if all nodes
  agree. Otherwise returns all views.
  """
  def partitions(outcome) do
    views =
      for {role, seen} <- outcome,
          do: {role, Enum.sort([role | seen.known]), Enum.sort([role | seen.nodes])}

    groups = views |> Enum.map(&elem(&1, 1)) |> Enum.uniq() |> Enum.sort()

    if Enum.all?(views, fn {_, known, nodes} -> known == nodes end) and
         Enum.sort(List.flatten(groups)) == outcome |> Keyword.keys() |> Enum.sort(),
       do: groups,
       else: {:views, outcome}
  end

  @doc """
  Returns whether each survivor can still register a name: `global` needs its lock on all nodes
  that it knows.
  """
  def can_register?(survivors) do
    Enum.all?(survivors, fn {role, target} ->
      name = {:after_all, role}
      {reply, _} = call(target, :fixture, :global_register, [name])
      call(target, :fixture, :global_unregister, [name])
      reply == :yes
    end)
  end
end
