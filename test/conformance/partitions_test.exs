# global: the final state of a four-node cluster after a link is cut, or a node stops, is killed
# or freezes. Each fault runs in parallel against a BEAM U, the reference, and a Rust U.
#
# OTP's outcome is partly a race: each node reports a lost peer to the rest, and the first node
# reported is removed. Both clusters must reach a state that was observed in all-BEAM clusters.
# README.md has the frequencies.
faults = [
  links:
    for(
      {one, other} <- [u: :p, p: :q],
      mode <- [:is_cut, :breaks],
      do: {{mode, one, other}, "the link between #{one} and #{other} #{mode}"}
    ),
  connections:
    for(
      {one, other} <- [u: :p, p: :u, p: :q],
      do: {{:disconnects, one, other}, "#{one} closes its connection to #{other}"}
    ) ++
      for(role <- [:u, :p], do: {{:waits, role}, "#{role} stalls briefly"}),
  nodes:
    for(
      role <- [:u, :p],
      {mode, label} <- [stops: "stops gracefully", ends: "gets SIGTERM", dies: "is killed"],
      do: {{mode, role}, "#{role} #{label}"}
    ),
  freezes:
    for(
      role <- [:u, :p],
      do: {{:freezes, role}, "#{role} freezes, times out and resumes"}
    )
]

for {group, faults} <- faults do
  defmodule Module.concat(Conformance.PartitionsTest, Macro.camelize("#{group}")) do
    use Support.NodeCase, async: true

    @moduletag :full
    alias Support.{FinalState, Mesh, Net, OsProcess, Target, TcpProxy}

    @roles [:p, :q, :r, :u]
    @names for role <- @roles, do: {:of, role}

    for {fault, label} <- faults do
      @tag fault: fault
      @tag timeout: 60_000 + FinalState.rounds() * 400_000
      test "check 64: the mesh converges after #{label |> String.replace("_", " ")}", %{
        fault: fault
      } do
        for _ <- 1..FinalState.rounds() do
          # Only the test process can start nodes. The faults then run in parallel.
          clusters = for kind <- FinalState.kinds(), do: {kind, start(kind, fault)}

          tasks =
            for {kind, c} <- clusters, do: Task.async(fn -> {kind, final_state(c, fault)} end)

          for {kind, result} <- Task.await_many(tasks, 300_000), do: verify(kind, fault, result)

          for {_, c} <- clusters,
              role <- @roles,
              OsProcess.alive?(c[role].process),
              do: Target.kill(c[role])
        end
      end
    end

    defp verify(kind, fault, {outcome, registers?}) do
      label = "U is a #{kind} node: #{inspect(outcome, pretty: true)}"
      partitions = FinalState.partitions(outcome)
      FinalState.print_outcome(fault, kind, partitions)
      assert partitions in expected_partitions(fault), label

      for {role, seen} <- outcome do
        group = Enum.find(partitions, &(role in &1))
        assert seen.names == for(role <- group, do: {{:of, role}, role}), label
        assert seen.locks == [], label
      end

      assert registers?, "some lock cannot be had; #{label}"
    end

    defp expected_partitions({mode, role}) when mode in [:stops, :ends, :dies],
      do: [[@roles -- [role]]]

    defp expected_partitions({:waits, _}), do: [[@roles]]
    defp expected_partitions({:freezes, role}), do: [Enum.sort([[role], @roles -- [role]])]

    # The others remove the node that is reported first, or each of them removes both.
    defp expected_partitions({_, one, other}) do
      both = Enum.sort([[one], [other], @roles -- [one, other]])
      [both | for(removed <- [one, other], do: Enum.sort([[removed], @roles -- [removed]]))]
    end

    defp inject(c, {:is_cut, one, other}), do: lose(c, one, other, fn -> TcpProxy.cut(c.link) end)

    defp inject(c, {:breaks, one, other}),
      do: lose(c, one, other, fn -> TcpProxy.break(c.link) end)

    defp inject(c, {:disconnects, one, other}),
      do:
        lose(c, one, other, fn ->
          Target.on(c[one], :erlang, :disconnect_node, [c[other].node])
        end)

    defp inject(c, {:stops, role}), do: await_exit(c, role, &Target.on(&1, :stop, []))
    defp inject(c, {:ends, role}), do: await_exit(c, role, &Target.signal(&1, :TERM))
    defp inject(c, {:dies, role}), do: await_exit(c, role, &Target.signal(&1, :KILL))

    defp inject(c, {:waits, role}) do
      Target.signal(c[role], :STOP)
      Process.sleep(1_500)
      Target.signal(c[role], :CONT)
      @roles
    end

    defp inject(c, {:freezes, role}) do
      # A reply to a request left over from the join would reconnect the node when it resumes.
      targets = for role <- @roles, do: c[role]
      for target <- targets, do: eventually(fn -> length(Mesh.call(target, :get_synced)) == 3 end)
      Mesh.await_stable(targets)
      Target.signal(c[role], :STOP)

      # Wait for all connections to close, or the node's stale messages would reach its peers when
      # it resumes.
      for other <- @roles -- [role],
          do: eventually(fn -> not connected?(c[other], c[role]) end, 30_000)

      Target.signal(c[role], :CONT)
      eventually(fn -> Mesh.known(c[role]) == [] end, 30_000)
      @roles
    end

    defp lose(c, one, other, mode) do
      mode.()
      lost? = fn -> not connected?(c[one], c[other]) and not connected?(c[other], c[one]) end
      eventually(lost?, 30_000)
      @roles
    end

    defp await_exit(c, role, mode) do
      mode.(c[role])
      OsProcess.await_exit(c[role].process)
      @roles -- [role]
    end

    defp connected?(target, other), do: other.node in Target.on(target, :erlang, :nodes, [])

    # Returns a map from roles to targets, with `:link` if there is one.
    defp start(kind, {mode, one, other}) when mode in [:is_cut, :breaks] do
      # The node that is dialled over the link must start first.
      dialled = Target.start(:beam, prefix: "#{other}", net_ticktime: 4)
      link = TcpProxy.start(Net.port_of(dialled.node))
      args = link_args(if(one == :u, do: kind, else: :beam), dialled, TcpProxy.port(link))

      c =
        for role <- @roles -- [other], into: %{other => dialled} do
          args = if role == one, do: args, else: []

          {role,
           Target.start_unready(kind_of(role, kind),
             prefix: "#{role}",
             net_ticktime: 4,
             args: args
           )}
        end

      for {_, target} <- c, do: Target.await_ready(target)
      # Connect over the link before a third node triggers a direct connection in reverse.
      true = Mesh.dial(c[one], c[other])
      assert TcpProxy.up?(link)
      Map.put(c, :link, link)
    end

    defp start(kind, fault) do
      opts = if elem(fault, 0) in [:freezes], do: [net_ticktime: 4], else: []

      c =
        for role <- @roles,
            into: %{},
            do: {role, Target.start_unready(kind_of(role, kind), [prefix: "#{role}"] ++ opts)}

      for {_, target} <- c, do: Target.await_ready(target)
      c
    end

    defp kind_of(:u, kind), do: kind
    defp kind_of(_, _), do: :beam

    defp link_args(:rust, dialled, port), do: ["--address", "#{dialled.node}=127.0.0.1:#{port}"]

    defp link_args(:beam, dialled, port),
      do: ["-epmd_module", "relayed_epmd", "-relayed", Net.alive(dialled.node), "#{port}"]

    # The test node ticks every 15 s, but these nodes time out after 4 s of silence.
    defp generate_traffic(targets) do
      for target <- targets, do: :erlang.send({:sink, target.node}, :still_here, [:noconnect])
      Process.sleep(500)
      generate_traffic(targets)
    end

    defp final_state(c, fault) do
      spawn_link(fn -> generate_traffic(for role <- @roles, do: c[role]) end)
      for role <- @roles, do: {:yes, _} = Target.on(c[role], :global_register, [{:of, role}])
      Mesh.join(for role <- @roles, do: c[role])
      survivors = for role <- inject(c, fault), do: {role, c[role]}
      roles = for role <- @roles, into: %{}, do: {c[role].node, role}
      outcome = FinalState.await_stable(survivors, roles, @names, 1_000, 40_000)
      {outcome, FinalState.can_register?(survivors)}
    end
  end
end
