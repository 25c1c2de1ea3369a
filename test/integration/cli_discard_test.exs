# The command that the status prints discards the state with which work fails to start.
defmodule Integration.CliDiscardTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RingCounter, RustMember, RustPeer, Target}
  alias Support.UnreadableChild
  alias Tiebeam.{DynamicSupervisor, KV, Ring}

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()
  @work {@cluster, "work"}
  @options [cluster: @cluster, name: "work"]

  # The Rust member runs no work.
  setup do
    [peer] = BeamMember.start_voters(1)
    port = Net.free_port()
    args = ["--voters", "#{peer.node}", "--http", "127.0.0.1:#{port}"]
    rust = RustMember.start(Net.name("r"), join: [peer.node], args: args)
    %{peer: peer, members: [peer, Map.put(rust, :http, port)]}
  end

  test "a ring's partition", %{peer: peer, members: [_beam, rust] = members} do
    {:ok, _} = Beam.start_child(peer, ring(2))
    assert on(peer, Ring, :call, [@work, :unreadable, {:put, true}, 30_000]) == {:ok, :ok}
    bad = on(peer, Ring, :partition_for, [@work, :unreadable])
    restart(peer, ring(2))

    for member <- members do
      assert command(member) == "tiebeam discard #{member.node} work #{bad}"
      assert [reason | _others] = status(member)["cluster"]["health"]["troubles"]
      assert reason =~ ~r/^sees work .* on #{peer.node}\. The start fails with: .+ roll back/
      # An exception's message may contain the state, and `/health` has no authentication.
      assert hd(problems(member))["cause"] =~ "(RuntimeError) unreadable"
      refute reason =~ "unreadable"
      assert String.ends_with?(reason, "`#{command(member)}`")
    end

    assert health(rust) =~ ~r/503 .*fails with: RuntimeError ….*#{command(rust)}`\n$/su

    assert {text, 1} = run("tiebeam discard #{peer.node} work #{1 - bad}")
    assert text =~ "it is running"
    assert {text, 1} = run("tiebeam discard #{peer.node} work nonsense")
    assert text =~ "no such child or partition"

    assert run(command(rust)) == {"ok\n", 0}
    assert on(peer, Ring, :call, [@work, :unreadable, 1, 30_000]) == {:ok, 1}
    await_healthy(members)
  end

  test "all states of another partition count", %{peer: peer, members: members} do
    {:ok, _} = Beam.start_child(peer, ring(8))
    count_all(peer, 1)
    restart(peer, ring(2))
    eventually(fn -> title(peer) =~ "2 ring partitions" end)
    assert run(command(peer)) == {"states discarded: 8\n", 0}
    count_all(peer, 1)
    await_healthy(members)
    assert run("tiebeam discard #{peer.node} work --all") == {"states discarded: 0\n", 0}
    count_all(peer, 2)
  end

  test "all states of a removed ring", %{peer: peer, members: members} do
    for member <- members do
      {:ok, _} = Beam.start_child(peer, ring(8))
      count_all(peer, 1)
      Beam.stop_child(peer, {Ring, @cluster, "work"})
      assert {_text, 1} = run("tiebeam discard #{member.node} other --all")
      assert {_text, 1} = run("tiebeam discard #{member.node} work 0")
      assert {_text, 2} = run("tiebeam discard #{member.node} work")
      assert {:ok, [_ | _] = stored} = on(peer, KV, :list, [@cluster, "tiebeam/handoff/"])

      # The command that the status prints may be pasted while the ring only restarts.
      [offered] =
        eventually(fn ->
          assert {text, 1} = run("tiebeam discard #{member.node} work --all")
          Regex.run(~r/tiebeam discard .* --removed/, text)
        end)

      assert on(peer, KV, :list, [@cluster, "tiebeam/handoff/"]) == {:ok, stored}
      assert run(offered) == {"states discarded: 8\n", 0}

      for prefix <- ["tiebeam/handoff/", "tiebeam/ring/"],
          do: assert(on(peer, KV, :list, [@cluster, prefix]) == {:ok, []})
    end
  end

  test "a child with any kind of ID", %{peer: peer, members: members} do
    uuid = "0b9e6c1e-5d0c-4a6f-9d57-6f1f3c1f7a42"
    text = "Dr. Who's  `$HOME` \"é\"\n\u202E"
    ids = ["game-1", "7", 7, -7, "--all", text, <<255>>, :lobby, UnreadableChild, make_ref()]

    ids =
      ids ++ [{:session, uuid, uuid}, %{id: 1.5}, ~D[2020-02-29], 1..3, Version.parse!("1.0.0")]

    works = for {id, number} <- Enum.with_index(ids), do: {{:work, number}, id}

    # Each supervisor has one child, so that its command names the ID.
    for {chunk, member} <- Enum.zip(Enum.chunk_every(works, 8), Enum.reverse(members)) do
      for {name, id} <- chunk, do: fail(peer, name, [id])

      problems =
        eventually(fn ->
          with problems when length(problems) == length(chunk) <- problems(member),
               do: problems,
               else: (_fewer -> nil)
        end)

      for %{"command" => command} <- problems,
          do: assert({command, run(command)} == {command, {"ok\n", 0}})

      for {name, id} <- chunk, do: assert(get(peer, name, id) == {:ok, :fresh})
      await_healthy(members)
    end
  end

  test "all children, but none that runs or has no node", %{peer: peer, members: members} do
    fail(peer, "work", 1..3)
    child = Supervisor.child_spec({UnreadableChild, :fresh}, id: :lobby)
    {:ok, pid} = on(peer, DynamicSupervisor, :start_child, [@work, child])
    eventually(fn -> title(peer) =~ "3 children" end)
    assert run("tiebeam discard #{peer.node} work 1") == {"ok\n", 0}
    eventually(fn -> title(peer) =~ "2 children" end)
    assert run(command(peer)) == {"states discarded: 2\n", 0}
    for id <- 1..3, do: assert(get(peer, "work", id) == {:ok, :fresh})
    assert {text, 1} = run("tiebeam discard #{peer.node} work lobby")
    assert text =~ "it is running"
    assert on(peer, DynamicSupervisor, :whereis, [@work, :lobby]) == pid
    await_healthy(members)

    Beam.stop_child(peer, {DynamicSupervisor, @cluster, "work"})
    assert {text, 1} = run("tiebeam discard #{peer.node} work --all")
    assert text =~ "stored children"
  end

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, arguments, 60_000)

  defp ring(count), do: {Ring, [partitions: count, handler: RingCounter.Handoff] ++ @options}

  defp count_all(peer, expected) do
    for key <- 1..50,
        do: assert(on(peer, Ring, :call, [@work, key, 1, 30_000]) == {:ok, expected})
  end

  defp get(peer, name, id),
    do: on(peer, DynamicSupervisor, :call, [{@cluster, name}, id, :get, 30_000])

  # Starts a supervisor whose children cannot read their states.
  defp fail(peer, name, ids) do
    supervisor = {DynamicSupervisor, cluster: @cluster, name: name, settle: 0}
    {:ok, _} = Beam.start_child(peer, supervisor)

    for id <- ids do
      child = Supervisor.child_spec({UnreadableChild, :fresh}, id: id)
      {:ok, _} = on(peer, DynamicSupervisor, :start_child, [{@cluster, name}, child])
    end

    restart(peer, supervisor)
  end

  defp restart(peer, {module, options} = child) do
    Beam.stop_child(peer, {module, @cluster, options[:name]})
    {:ok, _} = Beam.start_child(peer, child)
  end

  defp health(rust) do
    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, rust.http, [:binary, active: false])
    :ok = :gen_tcp.send(socket, "GET /health HTTP/1.0\r\nHost: localhost\r\n\r\n")

    Stream.repeatedly(fn -> :gen_tcp.recv(socket, 0, 30_000) end)
    |> Stream.take_while(&match?({:ok, _}, &1))
    |> Enum.map_join(&elem(&1, 1))
  end

  defp status(member) do
    {json, _code} = run("tiebeam status #{member.node} --json")
    {:ok, status} = Tiebeam.Discovery.JSON.decode(json)
    status
  end

  defp problems(member),
    do: Enum.filter(status(member)["problems"], &(&1["title"] =~ "stored state"))

  defp title(member), do: List.first(problems(member))["title"] || ""

  defp command(member), do: eventually(fn -> List.first(problems(member))["command"] end)

  defp await_healthy(members),
    do: eventually(fn -> Enum.all?(members, &(problems(&1) == [])) end)

  defp run(command) do
    path = Path.dirname(RustPeer.program()) <> ":" <> System.get_env("PATH")
    env = [PATH: path, ERL_EPMD_PORT: Net.epmd_port(), TIEBEAM_COOKIE: Net.cookie()]
    env = for {name, value} <- env, do: {"#{name}", "#{value}"}
    System.cmd("sh", ["-c", command], env: env, stderr_to_stdout: true)
  end
end
