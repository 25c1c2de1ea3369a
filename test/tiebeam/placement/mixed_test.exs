# Pools and supervisors that both a BEAM node and a Rust node have started.
defmodule Tiebeam.Placement.MixedTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, PoolWorker, RustMember, Target}
  alias Tiebeam.{DynamicSupervisor, Placement, Pool, Ring}

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()
  @name {@cluster, "shared"}
  @options [cluster: @cluster, name: "shared"]

  setup do
    name = Net.name("b")
    beam = BeamMember.start(name, voters: [name])

    rust =
      RustMember.start(Net.name("r"), join: [name], args: ["--voters", "#{name}", "--fixture"])

    eventually(fn -> rust.node in BeamMember.alive(beam) end)
    %{beam: beam, rust: rust}
  end

  test "a pool routes by the current weights", %{beam: beam, rust: rust} do
    {:ok, _} = Beam.start_child(beam, {Pool, [child: PoolWorker, weight: 30] ++ @options})
    on(beam, :erpc, :call, [rust.node, :fixture, :work, ["shared"]])
    eventually(fn -> length(on(beam, Pool, :workers, [@name])) == 2 end)
    task = {@cluster, {:pool, "shared"}}

    # The lighter node expects 3 of 100 calls. Chance gives it 25 less than once in 10^13 runs.
    for {weight, lighter} <- [{1, rust}, {900, beam}] do
      :ok = on(beam, Placement, :weight, [task, rust.node, weight])
      eventually(fn -> on(beam, Placement, :participants, [task])[rust.node].weight == weight end)

      for route <- [fn _key -> :any end, &{:key, &1}] do
        share =
          Enum.count(1..100, fn key ->
            {:ok, {node, :hello}} = on(beam, Pool, :call, [@name, :hello, [route: route.(key)]])
            node == lighter.node
          end)

        assert share < 25
      end

      for key <- 1..100 do
        from_rust =
          on(beam, :erpc, :call, [rust.node, :fixture, :call_pool, ["shared", key, :hello]])

        assert on(beam, Pool, :call, [@name, :hello, [route: {:key, key}]]) == {:ok, from_rust}
      end
    end
  end

  for {first, second} <- [beam: :rust, rust: :beam] do
    test "a #{second} node gets no partitions of a #{first} supervisor", %{beam: beam} = nodes do
      {owner, intruder} = {nodes[unquote(first)].node, nodes[unquote(second)].node}
      task = {@cluster, {:supervisor, "shared"}}
      partitions = &length(on(beam, Ring, :partitions, [@name, &1]))
      child = start_supervisor(unquote(first), nodes)
      eventually(fn -> partitions.(owner) == 256 end)

      start_supervisor(unquote(second), nodes)
      cordoned? = fn -> on(beam, Placement, :participants, [task])[intruder][:cordoned] end
      eventually(cordoned?)

      call =
        &on(beam, DynamicSupervisor, :call, [@name, &1, :hello, [start: child, timeout: 30_000]])

      for id <- 1..20, do: assert(call.(id) == {:ok, {owner, :hello}})

      # Stored children keep the supervisor for their kind while no such node runs it.
      :ok = on(beam, Placement, :drain, [task, owner])
      :ok = on(beam, Placement, :rebalance, [task])
      :ok = on(beam, Placement, :uncordon, [task, owner])
      for id <- 1..20, do: assert(call.(id) == {:ok, {owner, :hello}})
      assert cordoned?.() and partitions.(intruder) == 0
    end
  end

  # Returns a child that this kind of node can start.
  defp start_supervisor(:beam, %{beam: beam}) do
    {:ok, _} = Beam.start_child(beam, {DynamicSupervisor, @options})
    PoolWorker
  end

  defp start_supervisor(:rust, %{beam: beam, rust: rust}) do
    on(beam, :erpc, :call, [rust.node, :fixture, :run_children, ["shared"]])
    %{start: {:factory, "worker", nil}}
  end

  defp on(beam, module, function, arguments),
    do: Beam.on(beam, module, function, arguments, 60_000)
end
