defmodule TiebeamTest do
  use Support.NodeCase

  alias Support.{BeamMember, Net}
  alias Tiebeam.Member

  @cluster MyApp.Cluster

  setup do
    %{supervisor: start_supervised!({Tiebeam, name: @cluster})}
  end

  doctest Tiebeam

  test "a single node lists itself immediately" do
    assert [%Member{kind: :beam, status: :alive} = local] = Tiebeam.members(@cluster)
    assert local.node == node()
    assert local.creation == :erlang.system_info(:creation)
    assert Tiebeam.member(@cluster, node()) == local
  end

  test "an unknown cluster raises a descriptive error" do
    message =
      "cluster Nobody is not running on this node; start it in a supervision tree, " <>
        "before the children that use it: {Tiebeam, name: Nobody}"

    for fun <- ~w(members health metrics subscribe unsubscribe leave)a do
      assert_raise ArgumentError, message, fn -> apply(Tiebeam, fun, [Nobody]) end
    end

    for fun <- ~w(set_metadata broadcast)a do
      assert_raise ArgumentError, message, fn -> apply(Tiebeam, fun, [Nobody, ""]) end
    end

    assert_raise ArgumentError, message, fn -> Tiebeam.member(Nobody, node()) end

    assert_raise ArgumentError, ~s(invalid cluster name: expected an atom, got: "x"), fn ->
      Tiebeam.members("x")
    end
  end

  test "a second cluster requires its own process name" do
    Process.flag(:trap_exit, true)

    assert {:error,
            {:shutdown, {:failed_to_start_child, Tiebeam.Server, %Tiebeam.Error{} = error}}} =
             Tiebeam.start_link(name: Another.Cluster)

    assert {:process_taken, :tiebeam, pid} = error.reason
    assert pid == Process.whereis(:tiebeam)
    assert Exception.message(error) =~ "process: :another"
    # Supervisors print the error with `inspect`.
    assert inspect(error) =~ "process: :another"

    start_supervised!({Tiebeam, name: Another.Cluster, process: :another})
    assert [%Member{}] = Tiebeam.members(Another.Cluster)
  end

  test "a string node name raises in a query" do
    assert_raise ArgumentError, ~r/invalid node name: expected an atom/, fn ->
      Tiebeam.member(@cluster, "a@127.0.0.1")
    end
  end

  test "later siblings re-register after a cluster restart" do
    name = {:via, Tiebeam.Registry, {Another.Cluster, "cart"}}
    cart = %{id: :cart, start: {Agent, :start_link, [fn -> 1 end, [name: name]]}}
    children = [{Tiebeam, name: Another.Cluster, process: :another}, cart]
    start = {Supervisor, :start_link, [children, [strategy: :rest_for_one]]}
    supervisor = start_supervised!(%{id: :application, start: start, type: :supervisor})

    cart = fn ->
      supervisor |> Supervisor.which_children() |> List.keyfind(:cart, 0) |> elem(1)
    end

    before = cart.()
    Process.exit(Process.whereis(Another.Cluster), :kill)
    eventually(fn -> is_pid(cart.()) and cart.() != before end)
    assert GenServer.whereis(name) == cart.()
  end

  test "a duplicate cluster name fails to start", %{supervisor: supervisor} do
    assert Tiebeam.start_link(name: @cluster, process: :another) ==
             {:error, {:already_started, supervisor}}
  end

  test "oversized metadata raises" do
    assert_raise ArgumentError,
                 "set_metadata: payload too large: 513 bytes, the limit is 512",
                 fn ->
                   Tiebeam.set_metadata(@cluster, String.duplicate("x", 513))
                 end

    assert_raise ArgumentError, ~r/^broadcast: payload too large: 5000 bytes/, fn ->
      Tiebeam.broadcast(@cluster, String.duplicate("x", 5000))
    end

    assert Tiebeam.member(@cluster, node()).metadata == ""
  end

  test "broadcasts on a single node are unlimited" do
    for n <- 1..200, do: assert(Tiebeam.broadcast(@cluster, "#{n}") == :ok)
  end

  test "broadcasts and metadata updates fail after leaving" do
    :ok = Tiebeam.leave(@cluster)
    assert {:error, %Tiebeam.Error{reason: :left} = error} = Tiebeam.broadcast(@cluster, "x")
    assert {:error, %Tiebeam.Error{reason: :left}} = Tiebeam.set_metadata(@cluster, "x")
    assert Exception.message(error) =~ "has left"
  end

  test "leave/1 is published, final and idempotent" do
    :ok = Tiebeam.subscribe(@cluster)
    assert Tiebeam.leave(@cluster) == :ok
    assert_received {:tiebeam, @cluster, {:member, :left, %Member{status: :left}}}
    assert [%Member{status: :left}] = Tiebeam.members(@cluster)
    assert Tiebeam.leave(@cluster) == :ok
    refute_received {:tiebeam, @cluster, {:member, _, _}}
  end

  test "subscribe/1 is idempotent and unsubscribe/1 stops events" do
    :ok = Tiebeam.subscribe(@cluster)
    :ok = Tiebeam.subscribe(@cluster)
    :ok = Tiebeam.leave(@cluster)
    assert_received {:tiebeam, @cluster, {:member, :left, _}}
    refute_received {:tiebeam, @cluster, {:member, _, _}}

    stop_supervised!({Tiebeam, @cluster})
    start_supervised!({Tiebeam, name: @cluster})
    # The subscription outlives the restart.
    assert_received {:tiebeam, @cluster, {:member, :up, _}}
    :ok = Tiebeam.unsubscribe(@cluster)
    :ok = Tiebeam.leave(@cluster)
    refute_received {:tiebeam, @cluster, {:member, _, _}}
  end

  test "a subscription is removed when its process exits" do
    {pid, monitor} = spawn_monitor(fn -> Tiebeam.subscribe(@cluster) end)
    assert_receive {:DOWN, ^monitor, :process, ^pid, :normal}
    publisher = Tiebeam.Server.Publisher.new(@cluster)
    # The publisher may receive its own `:DOWN` slightly later.
    eventually(fn -> Tiebeam.Server.Publisher.topics(publisher, pid, :_) == [] end)
  end

  test "a subscriber outlives the cluster" do
    :ok = Tiebeam.subscribe(@cluster)
    stop_supervised!({Tiebeam, @cluster})
    assert_received {:tiebeam, @cluster, {:member, :left, _}}
  end

  test "the registered name serves plain calls" do
    assert GenServer.call(:tiebeam, :members) == Tiebeam.members(@cluster)
    eventually(fn -> GenServer.call(:tiebeam, :health) == Tiebeam.health(@cluster) end)
    assert Map.keys(GenServer.call(:tiebeam, :metrics)) == Map.keys(Tiebeam.metrics(@cluster))
    assert GenServer.call(:tiebeam, {:subscribe, self()}) == :ok
    assert GenServer.call(:tiebeam, {:unsubscribe, self()}) == :ok

    assert GenServer.call({:tiebeam, node()}, {:of_a_later_release, 1}) ==
             {:error, :unknown_request}

    assert [%Member{status: :alive}] = Tiebeam.members(@cluster)
  end

  test "broadcasts beyond the in-flight limit are rejected" do
    BeamMember.start(Net.name("b"), join: [node()])
    eventually(fn -> length(Tiebeam.members(@cluster)) == 2 end)
    replies = Stream.repeatedly(fn -> Tiebeam.broadcast(@cluster, "news") end)

    assert {:error, %Tiebeam.Error{reason: {:busy, 64}} = error} =
             Enum.find(replies, &(&1 != :ok))

    assert Exception.message(error) =~ "try again in a second"
  end

  test "a restarted member has a new incarnation" do
    [%{incarnation: first}] = Tiebeam.members(@cluster)
    stop_supervised!({Tiebeam, @cluster})
    # A member that starts within the same millisecond would have the same incarnation.
    wait_a_millisecond()
    start_supervised!({Tiebeam, name: @cluster})
    [%{incarnation: second}] = Tiebeam.members(@cluster)
    assert second > first
  end

  defp wait_a_millisecond do
    now = System.monotonic_time(:millisecond)
    Stream.repeatedly(fn -> System.monotonic_time(:millisecond) end) |> Enum.find(&(&1 > now))
  end
end
