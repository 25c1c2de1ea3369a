defmodule Tiebeam.RustService.ClusterTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.{Beam, BeamMember, Net, OsProcess, RustService, Scratch}

  @cluster BeamMember.cluster()
  @bytecode RustService.define(Service, cluster: @cluster, timeout: 30_000)

  defp start_member(node, options) do
    peer = BeamMember.start(node, options)
    RustService.load(peer, Service, @bytecode)
    peer
  end

  defp await_instances(peer, count),
    do:
      eventually(fn ->
        length(Beam.on(peer, Tiebeam.Services, :list, [@cluster, [name: "test_service"]])) ==
          count
      end)

  defp called(peer), do: Beam.on(peer, Service, :node, [])

  test "calls prefer the local instance" do
    node = Net.name("b")
    peer = start_member(node, voters: [node])
    [first, second] = for _ <- 1..2, do: RustService.start_standalone(node)
    await_instances(peer, 2)
    assert MapSet.new(1..50, fn _ -> called(peer) end) == MapSet.new([first.node, second.node])

    {:ok, _} = Beam.start_child(peer, Service)
    assert [local] = Enum.uniq(for _ <- 1..10, do: called(peer))
    assert local in Beam.on(peer, Node, :list, [:hidden])
    assert eventually(fn -> Beam.on(peer, Service, :put, ["key", "value"]) == :ok end)
    assert {:ok, "value", _revision} = Beam.on(peer, Tiebeam.KV, :get, [@cluster, "key"])
    Beam.stop_child(peer, Service)

    # No call fails while an instance shuts down.
    OsProcess.signal(first.process, :TERM)

    eventually(fn ->
      Enum.all?(1..20, fn _ -> called(peer) end) and not OsProcess.alive?(first.process)
    end)

    assert {0, _output} = OsProcess.await_exit(first.process)
    assert called(peer) == second.node
  end

  test "calls bypass refusing and frozen instances" do
    node = Net.name("b")
    peer = start_member(node, voters: [node])
    remote = RustService.start_standalone(node)
    {:ok, _} = Beam.start_child(peer, {Service, max_calls: 1, drain_timeout: 1})
    await_instances(peer, 2)

    file = Scratch.path()
    Beam.on(peer, :erlang, :spawn, [Service, :sleep, [600_000, file]])
    eventually(fn -> File.exists?(file) end)
    assert {:ok, os_pid} = Beam.on(peer, Service, :sleep, [0, nil])
    assert os_pid != Beam.on(peer, Tiebeam.RustService, :os_pid, [Service])
    Beam.stop_child(peer, Service)
    await_instances(peer, 1)

    run = &elem(Beam.on(peer, Code, :eval_string, [&1, [service: Service]]), 0)
    assert run.(~s|Enum.to_list(service.numbers(1_000, "/"))|) == Enum.to_list(1..1_000)

    # The calls must follow the signal closely, before the cluster detects the failure.
    run.(~s|:persistent_term.put(:image, :binary.copy("0123456789", 2_000_000))|)
    OsProcess.signal(remote.process, :STOP)

    assert run.("""
           for image <- [:persistent_term.get(:image)], _ <- 1..3 do
             try do: service.echo(image, timeout: 100), rescue: (error -> error.reason)
           end
           """) == [:timeout, :timeout, :timeout]

    OsProcess.signal(remote.process, :KILL)
  end

  test "a remote service leaks neither secrets nor metadata, and loses no item" do
    node = Net.name("b")
    peer = start_member(node, voters: [node])
    variables = %{"TIEBEAM_INIT_ARG" => "[{fee, 48151623}]"}
    remote = RustService.start_standalone(node, RustService.executable(), variables)
    await_instances(peer, 1)
    file = Scratch.path()

    code = """
    Logger.metadata(request_id: "r1", email: "ada@example.com")
    service.log("paid")
    {:ok, 0} = service.shell("env > '#{file}'")
    stream = service.advance(service.counter(0))
    {service.fee(), Enum.take(stream, 2), Enum.take(stream, 2)}
    """

    assert {{48_151_623, [1, 2], [3, 4]}, _binding} =
             Beam.on(peer, Code, :eval_string, [code, [service: Service]])

    {:ok, _line} = OsProcess.await_line(remote.process, ~r/request_id="r1".*paid/)
    refute inspect(OsProcess.output(remote.process), printable_limit: :infinity) =~ "ada@"
    refute File.read!(file) =~ Net.cookie()
    refute File.read!(file) =~ "48151623"
  end

  test "an init argument restricts an instance to its module" do
    node = Net.name("b")
    {peer, other} = {start_member(node, voters: [node]), __MODULE__.Other}

    RustService.load(
      peer,
      other,
      RustService.define(other, init_arg: [], cluster: @cluster, timeout: 30_000)
    )

    fee =
      &elem(
        Beam.on(peer, Code, :eval_string, ["try do: s.fee(), rescue: (e -> e.reason)", [s: &1]]),
        0
      )

    {:ok, _} = Beam.start_child(peer, {other, init_arg: [fee: 7]})
    await_instances(peer, 1)
    assert {fee.(other), fee.(Service)} == {7, :unavailable}

    {:ok, _} = Beam.start_child(peer, Service)
    assert {fee.(other), fee.(Service)} == {7, 0}
    Beam.stop_child(peer, other)
    eventually(fn -> fee.(other) == :unavailable end)
  end

  @tag :full
  test "a supervised service joins Raft as a learner" do
    [a, b] = for _ <- 1..2, do: Net.name("b")
    peer = start_member(a, expect: 2)
    {:ok, _} = Beam.start_child(peer, Service)
    other = start_member(b, expect: 2, join: [a])

    eventually(fn -> Beam.on(peer, Service, :put, ["key", "value"]) == :ok end)
    assert {:ok, members} = Beam.on(peer, Tiebeam.Leader, :members, [@cluster])
    assert Enum.sort(for %{voter: true, node: node} <- members, do: node) == Enum.sort([a, b])

    # The other node has no instance of its own.
    await_instances(other, 1)
    assert called(other) == called(peer)
  end

  test "a standalone service is ready only while serving" do
    node = Net.name("b")
    peer = start_member(node, [])
    {port, pipe} = {Net.free_port(), Scratch.path()}
    {_, 0} = System.cmd("mkfifo", [pipe])

    # The service's init blocks until the pipe is written.
    starting =
      Task.async(fn ->
        eventually(fn -> get(port, "/ready") =~ ~r/ 503 .*is starting/s end)
        assert get(port, "/health") =~ " 200 "
        System.cmd("cp", ["/dev/null", pipe])
      end)

    variables = %{"TIEBEAM_HTTP" => "127.0.0.1:#{port}", "TEST_SERVICE_DATA" => pipe}
    service = RustService.start_standalone(node, RustService.executable(), variables)
    Task.await(starting, :infinity)
    for path <- ~w(/ready /), do: eventually(fn -> get(port, path) =~ " 200 " end)
    assert get(port, "/metrics") =~ "tiebeam_service_handles 0"

    await_instances(peer, 1)
    file = Scratch.path()
    Beam.on(peer, :erlang, :spawn, [Service, :sleep, [600_000, file]])
    eventually(fn -> File.exists?(file) end)
    OsProcess.signal(service.process, :TERM)
    eventually(fn -> get(port, "/ready") =~ ~r/ 503 .*is shutting down/s end)
    OsProcess.signal(service.process, :KILL)
  end

  defp get(port, path) do
    with {:ok, socket} <- :gen_tcp.connect({127, 0, 0, 1}, port, [:binary, active: false]),
         :ok <- :gen_tcp.send(socket, "GET #{path} HTTP/1.0\r\n\r\n"),
         {:ok, response} <- :gen_tcp.recv(socket, 0, 5_000),
         :ok <- :gen_tcp.close(socket),
         do: response,
         else: (error -> inspect(error))
  end

  test "a standalone service explains missing settings" do
    assert {output, 2} = System.cmd(RustService.executable(), [], stderr_to_stdout: true)
    assert output =~ "TIEBEAM_NAME is not set"
  end
end
