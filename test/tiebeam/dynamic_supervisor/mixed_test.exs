# `Tiebeam.DynamicSupervisor` with children on a Rust node, used from a BEAM node.
defmodule Tiebeam.DynamicSupervisor.MixedTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{Beam, BeamMember, Net, RustMember, Target}
  alias Tiebeam.DynamicSupervisor

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "devices"}

  if :rust in Target.kinds() do
    test "a BEAM node manages children on a Rust node" do
      Support.FailureLog.enter(__MODULE__)
      names = [beam_node, rust_node] = [Net.name("b"), Net.name("r")]
      beam = BeamMember.start(beam_node, join: names, voters: names, profile: :fast)
      args = ["--profile", "fast", "--voters", Enum.join(names, ","), "--fixture"]
      RustMember.start(rust_node, join: [beam_node], args: args)
      true = :net_kernel.hidden_connect_node(rust_node)
      assert is_pid(:erpc.call(rust_node, :fixture, :run_children, ["devices"]))

      on = fn function, arguments ->
        Beam.on(beam, DynamicSupervisor, function, [@supervisor | arguments])
      end

      child_spec = &%{id: &1, start: {:factory, &2, 60}}
      assert {:ok, pid} = on.(:start_child, [child_spec.("kitchen", "worker")])
      assert node(pid) == rust_node

      assert on.(:start_child, [child_spec.("kitchen", "worker")]) ==
               {:error, {:already_started, pid}}

      assert on.(:start_child, [child_spec.("hall", "fan")]) == {:error, {:no_factory, "fan"}}

      eventually(fn -> on.(:whereis, ["kitchen"]) == pid end)

      assert Beam.on(beam, GenServer, :call, [on.(:via, ["kitchen"]), :hello]) ==
               {rust_node, :hello}

      assert on.(:which_children, []) == [{:undefined, pid, :worker, []}]
      assert on.(:call, ["kitchen", :hello]) == {:ok, {rust_node, :hello}}
      assert on.(:cast, ["kitchen", :hello]) == :ok
      assert on.(:call, ["hall", :hello]) == {:error, :not_found}

      assert on.(:call, ["hall", :hello, [start: child_spec.(nil, "worker")]]) ==
               {:ok, {rust_node, :hello}}

      assert on.(:terminate_child, ["hall"]) == :ok
      {:ok, backup} = Beam.on(beam, Tiebeam.KV, :export, [@cluster])
      assert on.(:terminate_child, [pid]) == :ok
      assert on.(:terminate_child, ["kitchen"]) == {:error, :not_found}
      assert on.(:count_children, []) == %{specs: 0, active: 0, supervisors: 0, workers: 0}

      assert {:ok, _count} = Beam.on(beam, Tiebeam.KV, :import, [@cluster, backup])
      eventually(fn -> on.(:whereis, ["kitchen"]) not in [nil, pid] end)
    end

    @tag :upgrade
    test "children move between released and current Rust nodes" do
      Support.FailureLog.enter(__MODULE__)
      [beam_node, old, new] = [Net.name("b"), Net.name("r"), Net.name("r")]
      beam = BeamMember.start(beam_node, join: [], voters: [beam_node], profile: :fast)

      on = fn function, arguments ->
        Beam.on(beam, DynamicSupervisor, function, [@supervisor | arguments])
      end

      run = fn name, program ->
        args = ["--profile", "fast", "--voters", to_string(beam_node), "--fixture"]
        node = RustMember.start(name, join: [beam_node], args: args, program: program)
        true = :net_kernel.hidden_connect_node(name)
        assert is_pid(:erpc.call(name, :fixture, :run_children, ["devices"]))
        node
      end

      options = [start: %{start: {:factory, "worker", 60}}, timeout: 30_000]
      hosts = fn options -> Enum.uniq(for id <- 1..20, do: on.(:call, [id, :hello, options])) end
      first = run.(new, nil)
      assert hosts.(options) == [ok: {new, :hello}]

      # The old node must read a child that has failed elsewhere.
      {:ok, [{key, {1, child}, _revision} | _]} =
        Beam.on(beam, Tiebeam.KV, :list, [@cluster, "tiebeam/child/"])

      {:ok, _revision} =
        Beam.on(beam, Tiebeam.KV, :put, [@cluster, key, {1, Map.put(child, :failed_on, [new])}])

      second = run.(old, Support.ReleasedBuild.path("tiebeam"))
      stop(first)
      assert hosts.(timeout: 30_000) == [ok: {old, :hello}]
      assert on.(:call, [21, :hello, options]) == {:ok, {old, :hello}}

      run.(last = Net.name("r"), nil)
      stop(second)
      assert hosts.(timeout: 30_000) == [ok: {last, :hello}]
      assert on.(:count_children, []).specs == 21
    end

    defp stop(%{process: process}) do
      Support.OsProcess.signal(process, :TERM)
      {0, _output} = Support.OsProcess.await_exit(process)
    end
  end
end
