# The test kit, used as in an application.
defmodule Tiebeam.TestTest do
  use ExUnit.Case, async: true

  import Tiebeam.Test

  alias Support.RustPeer
  alias Tiebeam.Test.Node

  # A generous timeout, for runs under load.
  @timeout [within: 60_000]

  defp seen(nodes), do: [on: nodes] ++ @timeout

  test "names converge after partition/2 and heal/1" do
    [a, b, c] = nodes = start_cluster(3, name: Kit, options: [voters: :all])
    pid = start_child(c, %{id: Agent, start: {Agent, :start_link, [Map, :new, []]}})
    :ok = call(c, Tiebeam.Registry, :register, [Kit, "one", pid])
    assert assert_registered(Kit, "one", seen(nodes)) == pid
    :ok = call(c, Tiebeam.Group, :join, [Kit, "all", pid])
    assert assert_group(Kit, "all", 1, seen(nodes)) == [pid]

    assert_raise ExUnit.AssertionError, ~r/2 members of "all"/, fn ->
      assert_group(Kit, "all", 2, on: nodes, within: 50)
    end

    partition(a, [b, c])
    assert_members(Kit, [b, c], seen([b, c]))
    assert_members(Kit, [a], seen(a))
    refute_registered(Kit, "one", seen(a))
    assert assert_leader(Kit, seen([b, c])) in [b.node, c.node]
    # The node is cut off, but the test can still call it.
    assert call(a, :erlang, :nodes, []) == []
    assert call(a, :erlang, :nodes, [], timeout: :infinity) == []
    assert_raise ArgumentError, ~r/milliseconds/, fn -> call(a, :erlang, :nodes, [], -1) end

    heal(nodes)
    assert_members(Kit, nodes, seen(nodes))
    assert assert_registered(Kit, "one", seen(nodes)) == pid
    assert_leader(Kit, seen(nodes))
  end

  test "the cookie is absent from process listings" do
    for node <- [start_node(), start_rust_node(program: RustPeer.program())],
        {:ok, arguments} <- [File.read("/proc/#{node.os_pid}/cmdline")] do
      assert arguments =~ "127.0.0.1"
      refute arguments =~ "#{node.cookie}"
    end
  end

  @tag :full
  test "nodes can be killed, stopped and paused" do
    [a, b, c] = start_cluster(3, name: Kit)
    kill_node(c)
    assert_members(Kit, [a, b], seen([a, b]))

    d = start_node(name: c.node, children: [{Tiebeam, name: Kit, profile: :fast, join: [a.node]}])
    assert_members(Kit, [a, b, d], seen([a, b, d]))

    stop_node(d)
    eventually(fn -> call(a, Tiebeam, :member, [Kit, d.node]).status == :left end, @timeout)

    pause_node(b)
    eventually(fn -> call(a, Tiebeam, :member, [Kit, b.node]).status != :alive end, @timeout)
    resume_node(b)
    assert_members(Kit, [a, b], seen([a, b]))
    # Slim images have no `kill` executable.
    call(a, System, :put_env, ["PATH", ""])
    assert call(a, Tiebeam.Test.Pause, :signal, [b.os_pid, :CONT]) == :ok
    # The test ends while the node is paused.
    pause_node(b)
  end

  test "stop_node/2 leaves an application's cluster gracefully" do
    [a] = start_cluster(1, name: Kit)
    b = start_node()
    :ok = call(b, Support.ClusterApplication, :run, [[name: Kit, profile: :fast, join: [a.node]]])
    assert_members(Kit, [a, b], seen([a, b]))
    stop_node(b)
    status = fn -> call(a, Tiebeam, :member, [Kit, b.node]).status end
    eventually(fn -> status.() in [:left, :dead] end, @timeout)
    assert status.() == :left
  end

  @tag :extended
  test "stop_node/2 waits for a Rust node's slow cleanup" do
    dir = Support.Scratch.dir()

    script =
      "trap 'sleep 6; touch #{dir}/done; exit' TERM; echo ready; while :; do sleep 0.1; done"

    Support.UserShell.program(dir, "slow", script)
    assert stop_node(start_rust_node(program: Path.join(dir, "slow"))) == :ok
    assert File.exists?(Path.join(dir, "done"))
  end

  test "stop_node/2 kills a node that does not stop, and says so" do
    dir = Support.Scratch.dir()
    Support.UserShell.program(dir, "stuck", "trap '' TERM; echo ready; exec sleep 1000")
    beam = start_node()
    pause_node(beam)

    for node <- [beam, start_rust_node(program: Path.join(dir, "stuck"))] do
      assert_raise ExUnit.AssertionError, ~r/did not stop within 100 ms, and was killed/, fn ->
        stop_node(node, within: 100)
      end

      eventually(fn -> not Support.RustService.running?(node.os_pid) end, @timeout)
    end
  end

  test "readiness is detected despite verbose output" do
    program = Path.join(Support.Scratch.dir(), "talkative")
    File.write!(program, "#!/bin/sh\necho ready now\nseq 500\nexec sleep 1000\n")
    File.chmod!(program, 0o755)
    assert %Node{kind: :rust} = start_rust_node(program: program)
  end

  @tag :extended
  test "a program that reads only variables and prints nothing joins the cluster" do
    program = Path.join(Support.Scratch.dir(), "application")
    File.write!(program, ~s(#!/bin/sh\nexec "$CLI" node >/dev/null\n))
    File.chmod!(program, 0o755)

    [a, _rust] =
      start_cluster([:beam, :rust],
        name: Kit,
        options: [voters: :all, cluster_id: "shop"],
        program: program,
        rust_env: %{"CLI" => RustPeer.program()}
      )

    # The quorum needs both nodes.
    eventually(fn -> match?({:ok, _}, call(a, Tiebeam.KV, :put, [Kit, "key", 1])) end, @timeout)
  end

  test "Rust nodes can join and be partitioned" do
    [a, rust] = nodes = start_cluster([:beam, :rust], name: Kit, program: RustPeer.program())
    assert %Node{kind: :rust} = rust
    partition([a], [rust])
    assert_members(Kit, [a], seen(a))
    heal(nodes)
    assert_members(Kit, nodes, seen(nodes))

    monitor = Process.monitor(rust.process)
    kill_node(rust)
    # Any other reason is logged as a crash.
    assert_receive {:DOWN, ^monitor, :process, _command, :normal}, 5_000
    assert_members(Kit, [a], seen(a))

    restarted = start_rust_node(name: rust.node, program: RustPeer.program(), join: [a])
    assert_members(Kit, [a, restarted], seen([a, restarted]))
    stop_node(restarted)

    eventually(
      fn -> call(a, Tiebeam, :member, [Kit, restarted.node]).status == :left end,
      @timeout
    )
  end

  @tag :extended
  test "two Rust nodes can be partitioned" do
    options = [name: Kit, program: RustPeer.program()]
    [a, first, second] = nodes = start_cluster([:beam, :rust, :rust], options)
    connected? = fn -> second.node in call(a, :erpc, :call, [first.node, :erlang, :nodes, []]) end
    eventually(connected?, @timeout)
    partition(first, second)
    refute call(a, :erpc, :call, [first.node, :net_kernel, :connect_node, [second.node]])
    heal([first, second])
    assert connected?.()

    # No BEAM node reaches the second one.
    partition([a, first], second)
    assert_members(Kit, [a, first], seen([a, first]))
    heal(nodes)
    assert_members(Kit, nodes, seen(nodes))
  end

  test "every assertion accepts Rust nodes" do
    options = [name: Kit, program: RustPeer.program(), options: [voters: :all]]
    [a, rust] = nodes = start_cluster([:beam, :rust], options)

    for %{node: leader} <- [rust, a] do
      eventually(
        fn ->
          call(a, Tiebeam.Leader, :step_down, [Kit, leader])
          assert_leader(Kit, seen(nodes)) == leader
        end,
        @timeout
      )
    end

    [first, second] =
      pids = for _ <- 1..2, do: call(a, :erlang, :spawn, [:timer, :sleep, [:infinity]])

    for scope <- [[], [scope: :other], [scope: :strong]] do
      refute_registered(Kit, {"n", 1}, scope ++ seen(nodes))
      :ok = call(a, Tiebeam.Registry, :register, [Kit, {"n", 1}, first, nil, scope])
      assert assert_registered(Kit, {"n", 1}, scope ++ seen(nodes)) == first
    end

    for pid <- [second, first], do: :ok = call(a, Tiebeam.Group, :join, [Kit, "g", pid])
    assert assert_group(Kit, "g", 2, seen(nodes)) == Enum.sort(pids)
    assert assert_group(Kit, "g", 0, [scope: :other] ++ seen(nodes)) == []

    assert_raise ArgumentError, ~r/add a BEAM node to :on/, fn -> assert_leader(Kit, on: rust) end

    # A node that does not reply agrees with nothing.
    kill_node(rust)

    assert_raise ExUnit.AssertionError, ~r/no_answer/, fn ->
      refute_registered(Kit, "nobody", on: nodes, within: 50)
    end
  end

  test "a node inherits application config and overrides" do
    Application.put_env(:tiebeam, :in_the_test, 1)
    on_exit(fn -> Application.delete_env(:tiebeam, :in_the_test) end)
    config = [an_application: [given: 2]]

    a =
      start_node(
        applications: [:tiebeam],
        config: config,
        env: %{"GIVEN" => "3"},
        args: ["-given", "4"]
      )

    assert call(a, Application, :get_env, [:tiebeam, :in_the_test]) == 1
    assert call(a, Application, :get_env, [:an_application, :given]) == 2
    assert call(a, System, :get_env, ["GIVEN"]) == "3"
    assert call(a, :init, :get_argument, [:given]) == {:ok, [[~c"4"]]}

    assert_raise ArgumentError, fn ->
      call(a, String, :to_existing_atom, ["no_such_atom_anywhere_at_all"])
    end
  end

  test "failed assertions show the actual state" do
    a = start_node(children: [{Tiebeam, name: Kit}])

    error =
      assert_raise ExUnit.AssertionError, fn ->
        assert_registered(Kit, "nobody", on: a, within: 50)
      end

    assert error.message =~
             ~s(nodes did not agree within 50 ms on the holder of the name "nobody": ["#{a.node}": nil])

    error =
      assert_raise ExUnit.AssertionError, fn ->
        start_rust_node(
          program: System.find_executable("sh"),
          args: fn _ -> ["-c", "echo cannot; exit 3"] end
        )
      end

    assert error.message =~ ~r/^rust_\d+@127.0.0.1 exited before it was ready:\ncannot/
  end
end
