# Subscriptions to one scope, one name or a prefix.
defmodule Tiebeam.Registry.SubscriptionsTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{Group, Registry}

  @cluster MyApp.Cluster
  @names [
    nil,
    1,
    1.0,
    "room",
    "room:1",
    "roo",
    {:room},
    {:room, 1},
    {:room, 1, :a},
    {:rooms, 1},
    [:room]
  ]

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    :ok
  end

  # Registers and unregisters every name in two scopes, and returns the reported registrations.
  defp received_events do
    for scope <- [:default, :other], name <- @names do
      :ok = Registry.register(@cluster, name, self(), nil, scope: scope)
      :ok = Registry.unregister(@cluster, name, scope: scope)
    end

    flush()
  end

  defp flush do
    receive do
      {:tiebeam, @cluster, {:registered, scope, name, _pid, nil}} ->
        assert_received {:tiebeam, @cluster, {:unregistered, ^scope, ^name, _pid, :unregistered}}
        [{scope, name} | flush()]
    after
      0 -> []
    end
  end

  test "on request, events carry the metadata that they remove or overwrite" do
    plain = Support.Names.subscribe(@cluster)
    :ok = Registry.subscribe(@cluster, last_metadata: true)
    {me, other} = {self(), spawn(Process, :sleep, [:infinity])}
    :ok = Registry.register(@cluster, "n", me, 1)
    :ok = Registry.update_meta(@cluster, "n", 2)
    :ok = Registry.register(@cluster, "n", other, 3, replace: true)
    for meta <- [4, 5], do: :ok = Group.join(@cluster, "g", me, meta)
    :ok = Group.leave(@cluster, "g", me)
    assert_received {:tiebeam, @cluster, {:lost, :default, "n", ^other}}
    Process.exit(other, :kill)

    events = [
      {{:registered, :default, "n", me, 1}, []},
      {{:updated, :default, "n", me, 2}, [1]},
      {{:replaced, :default, "n", other, 3, me}, [2]},
      {{:joined, :default, "g", me, 4}, []},
      {{:rejoined, :default, "g", me, 5}, [4]},
      {{:left, :default, "g", me, :unregistered}, [5]},
      {{:unregistered, :default, "n", other, :exited}, [3]}
    ]

    for {event, last} <- events do
      assert_receive {:tiebeam, @cluster, received}, 5_000
      assert Tuple.to_list(received) == Tuple.to_list(event) ++ last
    end

    expected = for {event, _last} <- events, do: {plain, event}
    eventually(fn -> Support.Names.events() == expected end)
    Enum.each([plain, Process.whereis(Support.Names)], &Process.exit(&1, :kill))
  end

  test "a name that changes hands leaves no row behind, with or without a subscriber" do
    :ok = Registry.subscribe(@cluster, name: "watched")
    server = Tiebeam.Table.process(@cluster)

    for name <- ["watched", "unwatched"], options <- [[], [on_conflict: :exit, replace: true]] do
      [old, new] = for _ <- 1..2, do: spawn(Process, :sleep, [:infinity])
      :ok = Registry.register(@cluster, name, old, nil, options)

      # The server finds the holder dead in the turn that registers its successor.
      :ok = :sys.suspend(server)
      reply = Registry.register_async(@cluster, name, new, nil, options)
      Process.exit(old, :kill)
      :ok = :sys.resume(server)
      assert_receive {^reply, :ok}, 5_000
      Process.exit(new, :kill)
      eventually(fn -> Registry.count(@cluster) == 0 end)
    end

    eventually(fn ->
      rows = @cluster |> Tiebeam.Table.members_of() |> :ets.tab2list()
      not Enum.any?(rows, &(inspect(&1) =~ "watched"))
    end)
  end

  test "subscription options filter events" do
    for {options, expected} <- [
          {[name: 1.0], [default: 1.0]},
          {[name: nil, scope: :other], [other: nil]},
          {[prefix: "room"], [default: "room", default: "room:1"]},
          {[prefix: {:room, 1}], [default: {:room, 1}, default: {:room, 1, :a}]},
          {[scope: :other], for(name <- @names, do: {:other, name})}
        ] do
      :ok = Registry.subscribe(@cluster, options)
      assert received_events() === expected
      :ok = Registry.unsubscribe(@cluster, options)
    end

    assert received_events() == []
    refute_received {:tiebeam, _cluster, _event}
  end

  test "overlapping subscriptions deliver once and survive server crashes" do
    for options <- [[name: "room"], [name: "room"], [prefix: "room"], [name: 1], [name: 1.0]],
        do: :ok = Registry.subscribe(@cluster, options)

    :ok = Registry.unsubscribe(@cluster, name: 1)
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
    assert received_events() === [default: 1.0, default: "room", default: "room:1"]

    :ok = Group.join(@cluster, "room:2", self())
    assert_received {:tiebeam, @cluster, {:joined, :default, "room:2", _pid, nil}}
    :ok = Registry.unsubscribe(@cluster)
    assert received_events() == []
  end

  test "subscriptions are removed when their process exits" do
    Task.await(
      Task.async(fn -> for name <- @names, do: Registry.subscribe(@cluster, name: name) end)
    )

    eventually(fn -> :ets.info(Tiebeam.Server.Publisher.new(@cluster).table, :size) == 0 end)
  end

  test "invalid options raise" do
    for options <- [[prefix: :room], [name: 1, prefix: "a"], [name: & &1], [key: 1]],
        do: assert_raise(ArgumentError, fn -> Registry.subscribe(@cluster, options) end)
  end
end
