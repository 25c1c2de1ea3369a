# What a pause, a netsplit or a move costs the children without voters, and what is logged.
defmodule Tiebeam.DynamicSupervisor.LostStateTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Game, Net, Scratch}
  alias Tiebeam.{DynamicSupervisor, Placement, Ring}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..20)

  setup do
    names = for _ <- 1..2, do: Net.name("b")
    [a, b] = for name <- names, do: name |> BeamMember.start(join: names) |> record_log()
    await_joined([a, b])
    %{a: a, b: b}
  end

  for fault <- [:netsplit, :pause] do
    @tag :full
    test "a copy's exit during a #{fault} spares the original", %{a: a, b: b} do
      originals = start_on_first(a, b, unresponsive_timeout: 0)
      repair = inject(unquote(fault), a, b)
      await_children(b, @ids, b)

      assert [_line] =
               await_log(b, ~r/started 20 children .* lost #{a.node}.*:unresponsive_timeout/)

      assert on(b, :terminate_child, [1]) == :ok
      for id <- 2..10, do: Beam.on(b, Agent, :stop, [on(b, :whereis, [id])])
      eventually(fn -> on(b, :count_children).specs == 10 end)
      assert {:ok, _pid} = on(b, :start_child, [agent(2)])

      repair.()
      assert await_children(b, @ids -- [1], a) == Map.delete(originals, 1)
      await_log(b, ~r/stopped a copy of 11 children/)
    end
  end

  @tag :full
  test "children wait for a silent node until it disconnects", %{a: a, b: b} do
    originals = start_on_first(a, b, unresponsive_timeout: 600_000)
    os_pid = Beam.os_pid(a)

    for signal <- [:CONT, :KILL] do
      assert await_children(b, @ids, a) == originals
      eventually(fn -> partitions(b) == 0 end)
      inject(:pause, a, b)
      eventually(fn -> partitions(b) == 256 end)
      assert on(b, :call, [1, :any, [timeout: 500]]) == {:error, :unavailable}
      Beam.signal(os_pid, signal)
    end

    await_children(b, @ids, b)
  end

  test "rebalance: false keeps children in place, and a stop logs their reset", %{a: a, b: b} do
    originals = start_on_first(a, b, unresponsive_timeout: 600_000)
    refute Beam.on(b, Ring, :rebalancing?, [@supervisor])
    assert await_children(b, @ids, a) == originals
    stop(a)
    await_children(b, @ids, b)
    assert [_line] = await_log(a, ~r/moved 20 children .* implement handoff\/1/)
  end

  @tag :full
  test "most children keep running until their partitions have a new owner", %{a: a, b: b} do
    start(a, release_timeout: 60_000)
    sink = Beam.on(a, :erlang, :spawn, [Process, :sleep, [:infinity]])
    for id <- 1..600, do: on(a, :start_child, [Supervisor.child_spec({Game, {id, sink}}, id: id)])
    join(a, b, [])
    :ok = Beam.on(a, Placement, :cordon, [@cluster, b.node])
    stopping = Task.async(fn -> stop(a) end)
    eventually(fn -> partitions(a) == 0 end)
    assert length(Beam.on(a, Game, :local, [])) > 150
    :ok = Beam.on(a, Placement, :uncordon, [@cluster, b.node])
    Task.await(stopping, :infinity)
    await_children(b, Enum.to_list(1..600), b)
  end

  defp on(node, function, arguments \\ []),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments])

  defp agent(id), do: %{id: id, start: {Agent, :start_link, [Map, :new, []]}, restart: :transient}
  defp partitions(node), do: length(Beam.on(node, Ring, :partitions, [@supervisor, node.node]))
  defp stop(node), do: Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})

  defp start(node, options) do
    base = [cluster: @cluster, name: "s", consistency: :eventual, rebalance: false, settle: 200]
    {:ok, _} = Beam.start_child(node, {DynamicSupervisor, base ++ options})
  end

  defp join(first, second, options) do
    start(second, options)
    eventually(fn -> on(second, :count_children) == on(first, :count_children) end)

    eventually(fn ->
      Beam.on(first, Placement, :participants, [{@cluster, {:ring, "s"}}])[second.node]
    end)
  end

  defp start_on_first(first, second, options) do
    start(first, options)
    for id <- @ids, do: assert({:ok, _pid} = on(first, :start_child, [agent(id)]))
    join(first, second, options)
    await_children(second, @ids, first)
  end

  # Returns the function that ends the fault.
  defp inject(:netsplit, node, other) do
    cut([node], [other])
    fn -> heal([node], [other]) end
  end

  defp inject(:pause, node, _other) do
    os_pid = Beam.os_pid(node)
    Beam.signal(os_pid, :STOP)
    fn -> Beam.signal(os_pid, :CONT) end
  end

  defp await_children(observer, ids, %{node: host}) do
    eventually(fn ->
      children = Enum.sort(on(observer, :children))
      there = for {id, pid} <- children, is_pid(pid), node(pid) == host, do: id
      there == ids and length(children) == length(ids) and Map.new(children)
    end)
  end

  defp record_log(node) do
    path = Path.join(Scratch.dir(), "#{node.node}.log")
    Support.ClusterLog.start(node)
    config = %{config: %{file: to_charlist(path)}}
    :ok = Beam.on(node, :logger, :add_handler, [:file, :logger_std_h, config])
    Map.put(node, :log, path)
  end

  defp await_log(node, pattern) do
    eventually(fn ->
      Beam.on(node, :logger_std_h, :filesync, [:file])
      with [] <- Regex.scan(pattern, File.read!(node.log)), do: nil
    end)
  end
end
