# A node passes `/serving` once it has joined, and waits only for peers that its rollout could
# stop.
defmodule Integration.ServingTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, DnsServer, Net, RustMember, Scratch}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{Discovery, DynamicSupervisor, Leader, Table}
  alias Tiebeam.Plug.Health

  @moduletag :extended

  @cluster BeamMember.cluster()

  test "a node without voters serves once its cookie lets it join a Rust node" do
    rust = RustMember.start(Net.name("r"))
    new = BeamMember.start(Net.name("b"), join: [rust.node], cookie: "wrong")
    assert check(new) =~ "cannot find or reach another member"

    Beam.on(new, :erlang, :set_cookie, [:"#{Net.cookie()}"])
    await_serving(new)
    assert rust.node in BeamMember.alive(new)
  end

  test "ready_when_alone and bootstrap_timeout apply without voters" do
    rust = RustMember.start(Net.name("r"))
    new = BeamMember.start_node(Net.name("b"), cookie: "wrong")

    for option <- [ready_when_alone: true, bootstrap_timeout: 100] do
      {:ok, _pid} = BeamMember.start_tiebeam(new, [option, join: [rust.node]])
      await_serving(new)
      BeamMember.stop_cluster(new)
    end
  end

  test "a new node serves only once it has its peer's eventual children" do
    supervisor = &{DynamicSupervisor, cluster: @cluster, name: &1, consistency: :eventual}
    old = BeamMember.start(Net.name("b"))
    {:ok, _pid} = Beam.start_child(old, supervisor.("s"))

    for id <- 1..20 do
      child = %{id: id, start: {Agent, :start_link, [Map, :new, []]}}
      {:ok, _pid} = Beam.on(old, DynamicSupervisor, :start_child, [{@cluster, "s"}, child])
    end

    {replica, _policy} = Beam.on(old, Table.Managers, :get, [@cluster, :replica, "s"])
    Beam.on(old, :sys, :suspend, [replica])
    new = BeamMember.start(Net.name("b"), join: [old.node], cookie: "wrong")
    for name <- ["s", "added"], do: {:ok, _pid} = Beam.start_child(new, supervisor.(name))
    Beam.on(new, :erlang, :set_cookie, [:"#{Net.cookie()}"])
    eventually(fn -> Beam.on(new, Table.Status, :accepts_traffic?, [@cluster]) end)
    assert check(new) == "this node is starting\n"

    Beam.on(old, :sys, :resume, [replica])
    await_serving(new)
    assert Beam.on(new, DynamicSupervisor, :count_children, [{@cluster, "s"}]).specs == 20

    {:ok, _pid} = Beam.start_child(new, supervisor.("late"))
    assert check(new) == "ok\n"
  end

  test "a new owner does not deny a child that it has yet to receive" do
    supervisor = {@cluster, "s"}
    options = [consistency: :eventual, settle: 0, release_timeout: 500]
    spec = {DynamicSupervisor, [cluster: @cluster, name: "s"] ++ options}
    old = BeamMember.start(Net.name("b"))
    new = BeamMember.start(Net.name("b"), join: [old.node], cookie: "wrong")
    call = &Beam.on(old, DynamicSupervisor, :call, [supervisor, &1, :get, &2])
    owns_all? = &(length(Beam.on(&1, Tiebeam.Ring, :partitions, [supervisor, new.node])) == 256)

    # The earlier claims win when the nodes meet.
    {:ok, _pid} = Beam.start_child(new, spec)
    eventually(fn -> owns_all?.(new) end)
    {:ok, _pid} = Beam.start_child(old, spec)

    for id <- 1..20 do
      {:ok, _pid} = Beam.on(old, DynamicSupervisor, :start_child, [supervisor, Counter.spec(id)])
    end

    # Otherwise `new` may release a partition before `old` has lost it, and its children stay.
    :ok = Beam.on(old, Tiebeam.Placement, :cordon, [@cluster, old.node])

    {replica, _policy} = Beam.on(old, Table.Managers, :get, [@cluster, :replica, "s"])
    Beam.on(old, :sys, :suspend, [replica])
    Beam.on(new, :erlang, :set_cookie, [:"#{Net.cookie()}"])
    eventually(fn -> owns_all?.(old) end)

    # The handoff times out, so callers have no name to go by, and ask the new owner.
    whereis = &Beam.on(old, DynamicSupervisor, :whereis, [supervisor, &1])
    eventually(fn -> Enum.all?(1..20, &(whereis.(&1) == nil)) end)

    assert Enum.uniq(for id <- 1..20, do: call.(id, 100)) == [{:error, :unavailable}]

    Beam.on(old, :sys, :resume, [replica])
    for id <- 1..20, do: assert(call.(id, 30_000) == {:ok, 0})
    assert call.(21, 30_000) == {:error, :not_found}
  end

  test "a first node waits for none of its own addresses" do
    dns = start_supervised!(DnsServer)
    DnsServer.set(dns, "app.internal", a: {127, 0, 0, 1}, aaaa: {0, 0, 0, 0, 0, 0, 0, 1})
    discovery = [{Discovery.DNS, query: "app.internal", nameservers: [DnsServer.address(dns)]}]

    for host <- ["127.0.0.1", "app.localhost"] do
      name = Net.name("only#{System.unique_integer([:positive])}x", host)
      await_serving(BeamMember.start(name, expect: 1..3, discovery: discovery))
    end
  end

  @tag :full
  test "a former voter that resumes from its data serves without a quorum" do
    [first, last] = names = for _ <- 1..2, do: Net.name("b")
    options = Map.new(names, &{&1, [expect: 2, join: names, data_dir: Scratch.dir()]})
    [a, b] = for name <- names, do: BeamMember.start(name, options[name])
    Enum.each([a, b], &await_serving/1)
    BeamMember.stop_cluster(a)

    eventually(fn ->
      match?({:ok, [%{node: ^last}]}, Beam.on(b, Leader, :members, [@cluster]))
    end)

    # The peer runs a release without Tiebeam, and is then down.
    for stop <- [&BeamMember.stop_cluster/1, &BeamMember.kill/1] do
      stop.(b)
      {:ok, _pid} = BeamMember.start_tiebeam(a, options[first])
      await_serving(a)
      BeamMember.stop_cluster(a)
    end
  end

  defp check(node) do
    {_status, _type, text} =
      Beam.on(node, Health, :answer, [Health.init(cluster: @cluster), ["serving"]])

    text
  end

  # Shorter than the minute for which a node waits for a peer to boot.
  defp await_serving(node), do: eventually(fn -> check(node) == "ok\n" end, 45_000)
end
