# The outbox retains messages until they are handled.
defmodule Tiebeam.OutboxTest do
  use ExUnit.Case

  import ExUnit.{CaptureIO, CaptureLog}
  import Support.Eventually

  alias Support.{Beam, BeamMember, InboxReceiver, Net, OsProcess, RustMember}
  alias Tiebeam.{Group, Inbox, Metrics, Outbox, Registry, Status}

  @cluster BeamMember.cluster()

  setup do
    start_supervised!(
      {Tiebeam, name: @cluster, cluster_id: "outbox", timing: [reconnect_min: 100]}
    )

    :persistent_term.erase(InboxReceiver)
    %{outbox: start_supervised!({Outbox, cluster: @cluster})}
  end

  defp start_local(name, group \\ nil) do
    :ok = InboxReceiver.start(@cluster, name, group)
    on_exit(fn -> InboxReceiver.stop(name) end)
  end

  # Receives a delivery, and replies. Returns its message, unless that is a duplicate.
  defp handle_next(reply) do
    assert_receive {:"$gen_call", from, delivery}, 30_000
    handled = Inbox.handle(@cluster, delivery, [], &[&1 | &2])
    GenServer.reply(from, reply)
    handled
  end

  defp metric(name) do
    [_row, value] = Regex.run(~r/^tiebeam_outbox_#{name} (\d+)$/m, Metrics.prometheus(@cluster))
    String.to_integer(value)
  end

  test "a message survives a missing or crashed receiver" do
    :ok = Outbox.send(@cluster, "till", {:ask, self(), :tea})
    assert Outbox.count(@cluster) == 1
    start_local("till")
    assert_receive {:asked, first, :tea}
    send(first, :crash)
    assert_receive {:asked, second, :tea} when second != first
    send(second, :handle)
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert InboxReceiver.handled() == [:tea]
  end

  test "queued messages keep their order" do
    for n <- 1..20, do: :ok = Outbox.send(@cluster, "till", {:ask, self(), n})
    start_local("till")
    for n <- 21..40, do: :ok = Outbox.send(@cluster, "till", {:ask, self(), n})

    received =
      for _ <- 1..40 do
        assert_receive {:asked, receiver, n}
        send(receiver, :handle)
        n
      end

    assert received == Enum.to_list(1..40)
  end

  test "each receiver handles a message once despite lost replies" do
    peer = BeamMember.start(Net.name("b"), join: [node()], cluster_id: "outbox")
    :ok = Beam.on(peer, InboxReceiver, :start, [@cluster, "there", "tills"])
    start_local("here", "tills")
    eventually(fn -> Registry.whereis(@cluster, "there") != nil end)

    :ok = Outbox.send(@cluster, "there", {:cut, node()})
    eventually(fn -> Beam.on(peer, InboxReceiver, :handled, []) == [{:cut, node()}] end)
    # The peer receives a duplicate before the outbox is empty.
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert Beam.on(peer, InboxReceiver, :handled, []) == [{:cut, node()}]

    eventually(fn -> length(Group.members(@cluster, "tills")) == 2 end)
    assert Outbox.publish(@cluster, "tills", :news) == {:ok, 2}
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert InboxReceiver.handled() == [:news]
    assert :news in Beam.on(peer, InboxReceiver, :handled, [])
  end

  test "forwarder and cluster restarts cause no duplicates", %{outbox: outbox} do
    start_local("till")
    :ok = Outbox.send(@cluster, "till", {:ask, self(), :tea})
    assert_receive {:asked, receiver, :tea}
    [forwarder] = Map.values(:sys.get_state(outbox).forwarders)
    Process.exit(forwarder, :kill)
    send(receiver, :handle)
    :ok = Outbox.send(@cluster, "till", :news)
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert InboxReceiver.handled() == [:news, :tea]

    stop_supervised!({Tiebeam, @cluster})
    delivery = {:"$tiebeam_delivery", {<<0::128>>, 1, 0}, :late}
    assert Inbox.handle(@cluster, delivery, [], &[&1 | &2]) == [:late]
    assert Inbox.handle(@cluster, delivery, [], &[&1 | &2]) == []
  end

  # Sends more messages than a receiver's per-sender deduplication window holds.
  test "a slow receiver blocks no others" do
    start_local("till")
    :ok = Outbox.send(@cluster, "till", {:ask, self(), :tea})
    assert_receive {:asked, handler, :tea}

    quick = fn quick, handled ->
      receive do
        {:"$gen_call", from, delivery} ->
          GenServer.reply(from, :ok)

          quick.(
            quick,
            Inbox.handle(@cluster, delivery, handled, fn n, handled -> handled + n end)
          )

        {:handled, caller} ->
          send(caller, {:handled, handled})
      end
    end

    receiver = spawn_link(fn -> quick.(quick, 0) end)
    :ok = Registry.register(@cluster, "quick", receiver)
    for _ <- 1..70_000, do: :ok = Outbox.send(@cluster, "quick", 1)
    eventually(fn -> Outbox.count(@cluster) == 1 end)
    send(receiver, {:handled, self()})
    assert_receive {:handled, 70_000}

    send(handler, :crash)
    assert_receive {:asked, next, :tea} when next != handler, 10_000
    send(next, :handle)
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert InboxReceiver.handled() == [:tea]
  end

  test "a Rust outbox and inbox interoperate with BEAM" do
    rust =
      RustMember.start(Net.name("r"), join: [node()], cluster_id: "outbox", args: ["--fixture"])

    :ok = Outbox.send(@cluster, "there", {:ask, 7})
    eventually(fn -> Tiebeam.member(@cluster, rust.node) != nil end)
    receiver = :erpc.call(rust.node, :fixture, :till, ["there"])
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert GenServer.call(receiver, :handled) == [{:ask, 7}]

    :ok = :erpc.call(rust.node, :fixture, :post, ["here", {:cut, rust.node}])
    start_local("here")
    eventually(fn -> InboxReceiver.handled() == [{:cut, rust.node}] end)
    eventually(fn -> rust.node in Node.list() end)
    :ok = :erpc.call(rust.node, :fixture, :posted, [])
    assert InboxReceiver.handled() == [{:cut, rust.node}]
  end

  test "the reply decides whether a message is retried" do
    :ok = Registry.register(@cluster, "till", self())
    dropped = metric("dropped_total")
    :ok = Outbox.send(@cluster, "till", :tea)

    log =
      capture_log(fn ->
        assert handle_next({:error, :busy}) == [:tea]
        assert handle_next(:what?) == [:tea]
        assert metric("messages") == 1
        assert capture_io(fn -> Status.print(@cluster) end) =~ ~r/^outbox +1 waiting/m
        assert handle_next({:ok, 7}) == []
        :ok = Outbox.send(@cluster, "till", :poison)
        assert handle_next({:reject, :unknown_item}) == [:poison]
        eventually(fn -> Outbox.count(@cluster) == 0 end)
      end)

    assert log =~ ~s(retrying a message to {:name, "till"}, which replied {:error, :busy})
    assert log =~ "rejected a message: {:reject, :unknown_item}"
    assert {metric("messages"), metric("dropped_total")} == {0, dropped + 1}
  end

  test "an inbox records only success" do
    failures = [:error, {:error, :database}, {:reject, :unknown_item}]
    results = Enum.flat_map(failures, &[&1, {&1, :state}, {:reply, &1, :state}])
    delivery = {:"$tiebeam_delivery", {:crypto.strong_rand_bytes(16), 1, 0}, :tea}
    handle = &Inbox.handle(@cluster, delivery, :duplicate, fn :tea, _state -> &1 end)
    for result <- results ++ [{:ok, :state}], do: assert(handle.(result) == result)
    assert handle.(:again) == :duplicate
  end

  test "an inbox does not wrap a state that has the form of a result" do
    for wrap <- [& &1, &{:ok, &1}, &{:reply, :ok, &1}] do
      delivery = {:"$tiebeam_delivery", {:crypto.strong_rand_bytes(16), 1, 0}, :tea}
      handle = &Inbox.handle(@cluster, delivery, wrap.(&1), fn :tea, _state -> wrap.(&1 + 1) end)
      assert handle.(0) == wrap.(1)
      assert handle.(1) == wrap.(1)
    end
  end

  test "an inbox returns a duplicate's state in the form of the function's results" do
    for {handle, duplicate} <- [
          {fn :tea, count -> count + 1 end, 1},
          {fn :tea, count -> {:reply, :ok, count + 1} end, {:reply, :ok, 1}},
          {fn :tea, count -> {:reply, :ok, count + 1, :hibernate} end, {:reply, :ok, 1}}
        ] do
      delivery = {:"$tiebeam_delivery", {:crypto.strong_rand_bytes(16), 1, 0}, :tea}
      first = Task.async(fn -> Inbox.handle(@cluster, delivery, 0, handle) end)
      assert Task.await(first, :infinity) == handle.(:tea, 0)
      assert Inbox.handle(@cluster, delivery, 1, handle) == duplicate
    end
  end

  # The receiver reads its mailbox only at the end, when it has a copy from each of three outboxes.
  @tag :extended
  test "stopping outboxes pass their messages on, in order and without duplicates" do
    rust =
      RustMember.start(Net.name("r"), join: [node()], cluster_id: "outbox", args: ["--fixture"])

    eventually(fn -> Tiebeam.member(@cluster, rust.node) != nil end)
    :ok = Registry.register(@cluster, "slow", self())
    :ok = Group.join(@cluster, "tills", self())
    start_local("member", "tills")
    for n <- 1..1_200, do: :ok = Outbox.send(@cluster, "slow", n)
    assert Outbox.publish(@cluster, "tills", :news) == {:ok, 2}
    :ok = Outbox.send(@cluster, {:absent, 1}, {:later, &Enum.sum/1}, retention: 600_000)
    dropped = metric("dropped_total")

    stop_supervised!({Outbox, @cluster})
    start_supervised!({Outbox, cluster: @cluster})
    OsProcess.signal(rust.process, :TERM)
    assert {0, _output} = OsProcess.await_exit(rust.process, :infinity)
    assert Outbox.count(@cluster) == 1_202

    start_local({:absent, 1})
    handled = Enum.flat_map(1..(3 * 1_201), fn _ -> handle_next(:ok) end)
    assert handled == Enum.to_list(1..1_200) ++ [:news]
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert InboxReceiver.handled() == [:news, {:later, &Enum.sum/1}]
    assert metric("dropped_total") == dropped
  end

  @tag :extended
  test "a stop logs and counts what no peer takes" do
    peer = BeamMember.start(Net.name("b"), join: [node()], cluster_id: "outbox")
    eventually(fn -> Tiebeam.member(@cluster, peer.node) != nil end)
    dropped = metric("dropped_total")
    for n <- 1..3, do: :ok = Outbox.send(@cluster, "nobody", n)
    log = capture_log(fn -> stop_supervised!({Outbox, @cluster}) end)
    assert log =~ "3 undelivered messages are lost"
    assert {metric("messages"), metric("dropped_total")} == {0, dropped + 3}
  end

  test "an invalid offer is refused" do
    parcel = {0, nil, [], [{{<<0::128>>, 0, 0}, nil}]}
    valid = {{:name, "till"}, :tea, parcel}
    offer = &GenServer.call(:tiebeam_outbox, {:"$tiebeam_outbox", false, &1})
    eventually(fn -> Process.whereis(:tiebeam_outbox) != nil end)
    assert offer.(:nonsense) == nil
    assert offer.([valid, {{:name, "till"}, :tea, put_elem(parcel, 0, -1)}, valid]) == 1
    assert Registry.register(@cluster, "till", self()) == :ok
    assert handle_next(:ok) == [:tea]
  end

  test "invalid, excess and expired messages are reported" do
    large = :binary.copy("x", 40 * 1024 * 1024)
    assert Outbox.publish(@cluster, "nobody", :news) == {:ok, 0}
    # No process can have these names.
    assert {:error, {:invalid_name, _reason}} = Outbox.send(@cluster, %{room: & &1}, :tea)
    assert {:error, {:invalid_name, _reason}} = Outbox.publish(@cluster, & &1, :tea)

    assert {:error, {:too_long, :name, _, _}} =
             Outbox.send(@cluster, String.duplicate("x", 2_000), :tea)

    # An expired message frees its space.
    assert Outbox.send(@cluster, "later", large, retention: 500) == :ok
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert Outbox.send(@cluster, "later", large) == :ok
    assert {:error, {:full, text}} = Outbox.send(@cluster, "later", large)
    assert text =~ "outbox full"
    start_local("later")
    eventually(fn -> Outbox.count(@cluster) == 0 end)

    # A message whose receiver never replies also expires.
    start_local("till")
    :ok = Outbox.send(@cluster, "till", {:ask, self(), :tea}, retention: 500)
    assert_receive {:asked, receiver, :tea}
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    send(receiver, :handle)
    stop_supervised!({Outbox, @cluster})
    assert Outbox.send(@cluster, "later", :tea) == {:error, :not_started}
  end
end
