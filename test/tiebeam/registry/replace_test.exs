# Registrations that take a name from its holder.
defmodule Tiebeam.Registry.ReplaceTest do
  use Support.NodeCase, async: true

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Names, Net, RustMember}

  @cluster BeamMember.cluster()
  @names Enum.to_list(1..50)

  defp start(count) do
    first = BeamMember.start(Net.name("b"))
    others = for _ <- 2..count//1, do: BeamMember.start(Net.name("b"), join: [first.node])
    await_joined([first | others])
    [first | others]
  end

  defp register(peer, options) do
    for {_name, pid, reply} <- Beam.on(peer, Names, :register, [@cluster, @names, options]) do
      assert reply == :ok
      pid
    end
  end

  defp await_holders(peers, pids) do
    for peer <- peers,
        do: eventually(fn -> Beam.on(peer, Names, :view, [@cluster, @names]) == pids end)
  end

  defp events(peer, pid), do: for({^pid, event} <- Beam.on(peer, Names, :events, []), do: event)

  test "a name changes hands in one event, and the old holder gets its own policy" do
    [a, b] = start(2)
    rust = RustMember.start(Net.name("r"), join: [a.node], args: ["--profile", "fast"])
    first = register(a, on_conflict: :exit)
    await_holders([b], first)
    subscribers = for peer <- [a, b], do: {peer, Beam.on(peer, Names, :subscribe, [@cluster])}

    second = register(b, replace: true)
    await_holders([a], second)
    eventually(fn -> Beam.on(a, Names, :alive, [first]) == [] end)
    third = register(b, replace: true)
    await_holders([a, b], third)
    eventually(fn -> RustMember.call(rust, {:whereis, 50}) == List.last(third) end)

    for {name, old, new} <- Enum.zip([@names, second, third]),
        do: eventually(fn -> events(b, old) == [{:lost, :default, name, new}] end)

    for peer <- [a, b] do
      eventually(fn ->
        metrics = Beam.on(peer, Tiebeam.Metrics, :prometheus, [@cluster])

        metrics =~ ~r/^tiebeam_name_replacements_total\S* 50$/m and
          metrics =~ ~r/^tiebeam_name_conflicts_total\S* 0$/m
      end)
    end

    expected =
      for {old, new} <- [{first, second}, {second, third}],
          {name, old, new} <- Enum.zip([@names, old, new]),
          do: {:replaced, :default, name, new, b.node, old}

    for {peer, subscriber} <- subscribers,
        do: eventually(fn -> events(peer, subscriber) == expected end)
  end

  @tag :extended
  test "the entries of a departed node are reported with their last metadata" do
    [a, b] = start(2)
    pids = register(b, [])
    await_holders([a], pids)
    subscriber = Beam.on(a, Names, :subscribe, [@cluster, [last_metadata: true]])
    BeamMember.stop_cluster(b)

    expected =
      for {name, pid} <- Enum.zip(@names, pids),
          do: {:unregistered, :default, name, pid, :left, b.node}

    eventually(fn -> Enum.sort(events(a, subscriber)) == expected end)
  end

  @tag :extended
  test "joins and replacements work while the process table is full" do
    peer = BeamMember.start(Net.name("b"), args: ["+P", "1024"])
    Beam.on(peer, :logger, :set_primary_config, [:level, :none])
    server = Beam.on(peer, Process, :whereis, [:tiebeam])

    assert {:ok, :ok, {:shutdown, {:name_conflict, true, _holder}}} =
             Beam.on(peer, Names, :at_process_limit, [@cluster])

    assert Beam.on(peer, Process, :whereis, [:tiebeam]) == server
  end

  @tag :extended
  test "a holder whose node hangs is replaced, and does not return" do
    [a, b, c] = start(3)
    old = register(b, replace: true)
    await_holders([a, c], old)
    subscriber = Beam.on(a, Names, :subscribe, [@cluster])
    os_pid = Beam.os_pid(b)
    Beam.signal(os_pid, "STOP")

    new =
      try do
        new = register(c, replace: true)
        await_holders([a, c], new)
        new
      after
        Beam.signal(os_pid, "CONT")
      end

    await_holders([a, b, c], new)
    eventually(fn -> events(b, hd(old)) == [{:lost, :default, 1, hd(new)}] end)

    for {kind, _scope, _name, pid, _meta, _previous} <- events(a, subscriber),
        do: assert(kind == :replaced and pid in new)
  end

  for restarted <- [:old, :new], restart <- [:server, :cluster] do
    @tag :extended
    test "a replacement outlasts a restart of the #{restarted} holder's #{restart}" do
      [a, b] = start(2)
      await_holders([a, b], register(a, replace: true))
      cut([a], [b])
      new = register(b, replace: true)
      restart(unquote(restart), Keyword.fetch!([old: a, new: b], unquote(restarted)), a)
      heal([a], [b])
      await_holders([a, b], new)
    end
  end

  defp restart(:server, peer, _seed) do
    server = Beam.on(peer, Process, :whereis, [:tiebeam])
    Beam.on(peer, Process, :exit, [server, :kill])
    eventually(fn -> Beam.on(peer, Process, :whereis, [:tiebeam]) not in [nil, server] end)
    Beam.on(peer, :sys, :get_status, [:tiebeam])
  end

  defp restart(:cluster, peer, seed) do
    BeamMember.stop_cluster(peer)
    {:ok, _supervisor} = BeamMember.start_tiebeam(peer, join: [seed.node])
  end
end
