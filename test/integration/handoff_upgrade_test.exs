# A cluster under load rolls from the last release to this one, and back. Its children and ring
# partitions keep their states, some of which are stored in parts, and each acknowledged request.
#
# A Rust host is `test_conservation` of either release, and `@application` is its part in Elixir.
defmodule Integration.HandoffUpgradeTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, FailureLog, Net, OsProcess, ReleasedBuild}
  alias Tiebeam.{DynamicSupervisor, Ring}

  @moduletag :upgrade
  @moduletag timeout: 900_000

  @cluster BeamMember.cluster()
  @patience 120_000

  # Long enough that a loaded machine causes no failover.
  @session_seconds 10

  # The voter uses the first keys throughout. The hosts take turns with the others.
  @voter_keys 1..8
  @host_keys 9..12

  # An item's last two digits are its key. These have none, and take 110 KB.
  @ballast for number <- 1..10_000, do: (2 ** 56 + number) * 100

  # Each VM compiles this with its own release.
  @application ~S"""
  defmodule Items do
    use GenServer
    @behaviour Tiebeam.DynamicSupervisor

    def start_link(items), do: GenServer.start_link(__MODULE__, items)
    def init(items), do: {:ok, items}
    def handle_call(:items, _from, items), do: {:reply, items, items}
    def handle_call({:add, item}, _from, items), do: {:reply, [], items ++ [item]}
    def handle_call({:put, items}, _from, _items), do: {:reply, [], items}
    def handle_cast({:add, item}, items), do: {:noreply, items ++ [item]}
    def handoff(items), do: [items]
  end

  defmodule Partition do
    use Tiebeam.Ring

    def handle_call(_partition, _key, request, items), do: Items.handle_call(request, nil, items)
    def handle_cast(_partition, _key, request, items), do: Items.handle_cast(request, items)
    def handoff(items), do: [items]
  end

  defmodule Client do
    def request(:ring, :cast, key, request), do: Tiebeam.Ring.cast({Test.Cluster, "ring"}, key, request)

    def request(:ring, :call, key, request),
      do: Tiebeam.Ring.call({Test.Cluster, "ring"}, key, request, 60_000)

    def request(kind, verb, key, request) do
      arguments = [{Test.Cluster, "children-#{kind}"}, key, request, [timeout: 60_000]]
      apply(Tiebeam.DynamicSupervisor, verb, arguments)
    end

    def add(target, requests) do
      for {verb, key, item} <- requests,
          result = request(target, verb, key, {:add, item}),
          result == :ok or match?({:ok, _reply}, result),
          do: item
    end

    def start_load(target, keys),
      do: Process.register(spawn(fn -> load(target, keys, 1, []) end), target)

    def stop_load(target) do
      send(target, {:stop, self()})
      receive do: ({^target, results} -> results)
    end

    defp load(target, keys, round, results) do
      verb = if rem(round, 4) == 0, do: :call, else: :cast
      items = for key <- keys, do: {key, round * 100 + key}
      new = for {key, item} <- items, do: {verb, item, request(target, verb, key, {:add, item})}

      receive do
        {:stop, from} -> send(from, {target, Enum.concat(Enum.reverse([new | results]))})
      after
        50 -> load(target, keys, round + 1, [new | results])
      end
    end
  end
  """

  for {kinds, voter} <- [
        {[:beam, :beam], :current},
        {[:rust, :rust], :released},
        {[:beam, :rust], :released},
        {[:rust, :beam], :current}
      ] do
    test "hosts #{inspect(kinds)} roll forward and back beside a #{voter} voter" do
      run(unquote(kinds), unquote(voter))
    end
  end

  defp run(kinds, voter_build) do
    name = Net.name("voter")
    voter = start_vm(name, name, voter_build)
    targets = [:ring | Enum.uniq(kinds)]

    # Only the Elixir handler takes a whole state, so the voter has the ring first.
    {:ok, _pid} = start_ring(voter)
    for key <- 1..3, do: {:ok, []} = request(voter, :ring, key, {:put, @ballast})
    hosts = for kind <- kinds, do: join(voter, kind, :released)
    Beam.stop_child(voter, Ring)
    for kind <- Enum.uniq(kinds), do: start_children(voter, kind)
    for target <- targets, do: Beam.on(voter, Client, :start_load, [target, @voter_keys])

    {_hosts, from_hosts} =
      for build <- [:current, :released], kind <- kinds, reduce: {hosts, []} do
        {[old | others], acknowledged} ->
          hosts = others ++ [join(voter, kind, build)]
          acknowledged = acknowledged ++ add_from([old | hosts])
          stop(old)
          {hosts, acknowledged ++ add_from(hosts)}
      end

    for target <- targets do
      results = Beam.on(voter, Client, :stop_load, [target])
      assert for({:call, _item, {:error, _reason}} = failed <- results, do: failed) == []
      from_voter = for {_verb, item, result} <- results, not match?({:error, _}, result), do: item
      audit(voter, target, from_voter ++ for({^target, item} <- from_hosts, do: item))
    end
  end

  defp start_vm(name, voter, build) do
    options = [
      join: [voter],
      voters: [voter],
      profile: :wan,
      session_ttl: @session_seconds * 1000
    ]

    code = if build == :released, do: [args: ["-pa", ReleasedBuild.ebin()]], else: []
    vm = BeamMember.start(name, options ++ code)
    is_released = Path.dirname(Beam.on(vm, :code, :which, [Ring])) == ReleasedBuild.ebin()
    assert is_released == (build == :released)
    Beam.on(vm, Code, :eval_string, [@application])
    vm
  end

  defp start_ring(vm),
    do: start_child(vm, Ring, name: "ring", partitions: 8, handler: {Partition, []})

  defp start_child(vm, module, options) do
    spec = Beam.on(vm, module, :child_spec, [[cluster: @cluster] ++ options])
    Beam.start_child(vm, %{spec | id: module})
  end

  # Returns once the host has its share of the ring.
  defp join(voter, kind, build) do
    host = start_host(voter.node, kind, Net.name("#{kind}_#{build}"), build)
    FailureLog.note("started #{host.node}")
    owned = fn -> Beam.on(voter, Ring, :partitions, [{@cluster, "ring"}, host.node]) end
    eventually(fn -> owned.() != [] end, @patience)
    host
  end

  defp start_host(voter, :beam, name, build) do
    vm = start_vm(name, voter, build)
    {:ok, _pid} = start_child(vm, DynamicSupervisor, name: "children-beam")
    {:ok, _pid} = start_ring(vm)
    %{vm | kind: :beam}
  end

  defp start_host(voter, :rust, name, build) do
    env = %{
      "TIEBEAM_EPMD" => "client",
      "TIEBEAM_NAME" => "#{name}",
      "TIEBEAM_COOKIE" => Net.cookie(),
      "TIEBEAM_JOIN" => "#{voter}",
      "TIEBEAM_VOTERS" => "#{voter}",
      "TIEBEAM_DATA_DIR" => ":memory:",
      "TIEBEAM_PROFILE" => "wan",
      "TIEBEAM_SESSION_TTL" => "#{@session_seconds}"
    }

    command = {program(build), ["#{voter}", "items"], label: "#{name}", env: env}
    process = start_supervised!({OsProcess, command})
    assert {:ok, _line} = OsProcess.await_line(process, ~r/^ready$/)
    %{node: name, kind: :rust, process: process}
  end

  defp program(:released), do: ReleasedBuild.path("test_conservation")

  defp program(:current),
    do:
      Path.expand(
        "debug/examples/test_conservation",
        System.get_env("CARGO_TARGET_DIR", "target")
      )

  defp stop(%{kind: :beam} = vm) do
    FailureLog.note("stopping #{vm.node}")
    for id <- [Ring, DynamicSupervisor], do: Beam.stop_child(vm, id)
    BeamMember.stop_cluster(vm)
    stop_supervised!(vm.node)
  end

  defp stop(%{kind: :rust} = host) do
    FailureLog.note("stopping #{host.node}")
    OsProcess.signal(host.process, :TERM)
    assert {0, _output} = OsProcess.await_exit(host.process)
  end

  # A specification cannot hold all of the ballast.
  defp start_children(voter, kind) do
    {stored, added} = Enum.split(@ballast, 8_500)

    for key <- keys() do
      items = if key == 1, do: stored, else: []

      start =
        if kind == :beam, do: {Items, :start_link, [items]}, else: {:factory, "server", items}

      arguments = [{@cluster, "children-#{kind}"}, %{id: key, start: start}, @patience]
      {:ok, _pid} = Beam.on(voter, DynamicSupervisor, :start_child, arguments)
    end

    ^added = Beam.on(voter, Client, :add, [kind, for(item <- added, do: {:call, 1, item})])
  end

  # Each host casts to each of its keys, and then calls it. Returns the acknowledged items.
  defp add_from(hosts) do
    for host <- hosts, target <- [:ring, host.kind], item <- add(host, target), do: {target, item}
  end

  defp add(host, target) do
    requests =
      for key <- @host_keys,
          verb <- [:cast, :call],
          do: {verb, key, System.unique_integer([:positive]) * 100 + key}

    acknowledged =
      if host.kind == :beam do
        Beam.on(host, Client, :add, [target, requests])
      else
        true = :net_kernel.hidden_connect_node(host.node)
        feature = if target == :ring, do: :ring, else: :children
        GenServer.call({:items_client, host.node}, {feature, requests}, @patience)
      end

    assert for({:call, _key, item} <- requests, do: item) -- acknowledged == []
    acknowledged
  end

  defp audit(voter, target, acknowledged) do
    for key <- keys() do
      {:ok, items} = request(voter, target, key, :items)
      of_key = &Enum.filter(&1, fn item -> rem(item, 100) == key end)
      assert {target, key, of_key.(items)} == {target, key, of_key.(acknowledged)}

      if key == 1 or (target == :ring and key <= 3),
        do:
          assert(List.starts_with?(items, @ballast), "#{target} #{key} has lost its large state")
    end
  end

  defp keys, do: Enum.concat(@voter_keys, @host_keys)

  defp request(vm, target, key, request),
    do: Beam.on(vm, Client, :request, [target, :call, key, request])
end
