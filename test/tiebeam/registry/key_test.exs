# Any term works as a key in the registry, groups, locks and rings, and as a child id.
defmodule Tiebeam.Registry.KeyTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.Keys
  alias Tiebeam.{DynamicSupervisor, Group, Lock, Registry}
  alias Tiebeam.Registry.Name

  @cluster MyApp.Cluster

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1})
    {:ok, _leader, _term} = Tiebeam.Leader.await(@cluster, 30_000)
    %{keys: Keys.all()}
  end

  defp assert_same(left, right) do
    assert MapSet.new(left) === MapSet.new(right)
    assert length(left) == length(right)
  end

  test "name encoding matches Rust nodes" do
    vectors = File.read!("native/tiebeam_node/tests/vectors/names.txt")

    for line <- String.split(vectors, "\n", trim: true), not String.starts_with?(line, "#") do
      [label, input, canonical] = String.split(line, " ")
      term = input |> Base.decode16!(case: :lower) |> :erlang.binary_to_term()
      assert Name.encode(term) == Base.decode16(canonical, case: :lower), label
    end
  end

  for scope <- [:default, :strong] do
    test "names in the #{scope} scope stay distinct", %{keys: keys} do
      scope = [scope: unquote(scope)]
      for key <- keys, do: assert(:ok = Registry.register(@cluster, key, self(), key, scope))
      for key <- keys, do: assert(Registry.lookup(@cluster, key, scope) === {self(), key})
      assert_same(Registry.names(@cluster, scope), keys)
      for key <- keys, do: assert(:ok = Registry.unregister(@cluster, key, scope))
      assert Registry.names(@cluster, scope) == []
    end
  end

  test "group names stay distinct across a server crash", %{keys: keys} do
    for key <- keys, do: assert(:ok = Group.join(@cluster, key, self(), key))
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
    :sys.get_state(:tiebeam)

    for key <- keys, do: assert(Group.lookup(@cluster, key) === [{self(), key}])
    assert_same(Group.groups(@cluster), keys)
    for key <- keys, do: assert(:ok = Group.leave(@cluster, key, self()))
    assert Group.groups(@cluster) == []
  end

  test "lock names stay distinct", %{keys: keys} do
    for key <- keys, do: assert({:ok, _token} = Lock.acquire(@cluster, key))
    assert_same(Enum.map(Lock.list(@cluster), & &1.name), keys)
  end

  test "negative zero equals zero as a key" do
    <<negative::float>> = <<1::1, 0::63>>
    assert :ok = Registry.register(@cluster, {negative}, self())
    assert :ok = Group.join(@cluster, negative, self())

    for zero <- [0.0, negative] do
      assert Registry.whereis(@cluster, {zero}) == self()
      assert Group.members(@cluster, zero) == [self()]
    end

    assert :ok = Registry.unregister(@cluster, {0.0})
    assert Registry.names(@cluster) == []
  end

  for promise <- [:strong, :eventual] do
    test "a #{promise} supervisor accepts any child id", %{keys: keys} do
      name = %{games: 1.5}

      start_supervised!(
        {DynamicSupervisor,
         cluster: @cluster, name: name, consistency: unquote(promise), settle: 0}
      )

      supervisor = {@cluster, name}

      # A port may be an id, which is only compared, but not an argument.
      for {key, index} <- Enum.with_index(keys) do
        child = %{id: key, start: {Agent, :start_link, [List, :wrap, [index]]}}
        assert {:ok, _pid} = DynamicSupervisor.start_child(supervisor, child)
      end

      for {key, index} <- Enum.with_index(keys),
          do: assert(Agent.get(DynamicSupervisor.via(supervisor, key), & &1) === [index])

      assert_same(Enum.map(DynamicSupervisor.children(supervisor), &elem(&1, 0)), keys)
      for key <- keys, do: assert(:ok = DynamicSupervisor.terminate_child(supervisor, key))
      assert DynamicSupervisor.children(supervisor) == []
    end
  end
end
