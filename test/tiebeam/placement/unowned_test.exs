# Work without an owner, in the log, the metrics and the status of both hosts.
defmodule Tiebeam.Placement.UnownedTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, OsProcess, PoolWorker, RustMember, Target}
  alias Tiebeam.{DynamicSupervisor, Placement, Pool, Singleton}

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()

  test "drained work, stored children and the singleton of a dead node are reported until they run again" do
    name = Net.name("b")
    beam = BeamMember.start(name, voters: [name])
    for console <- [:default, Logger], do: Beam.on(beam, :logger, :remove_handler, [console])
    :ok = Beam.on(beam, :logger, :set_primary_config, [:level, :warning])
    log = Path.join(Support.Scratch.dir(), "log")
    config = %{file: to_charlist(log), filesync_repeat_interval: 100}
    :ok = Beam.on(beam, :logger, :add_handler, [:file, :logger_std_h, %{config: config}])
    args = ["--voters", "#{name}"]
    rust = RustMember.start(Net.name("r"), join: [name], args: args ++ ~w(--http 127.0.0.1:0))
    {:ok, [page]} = OsProcess.await_line(rust.process, ~r"^http://\S+$")
    doomed = BeamMember.start(Net.name("d"), voters: [name], join: [name])

    singleton = {Singleton, cluster: @cluster, name: "mailer", child: {PoolWorker, nil}}
    {:ok, _} = Beam.start_child(doomed, singleton)
    orphans = {DynamicSupervisor, cluster: @cluster, name: "orphans"}

    for child <- [
          {Pool, cluster: @cluster, name: "api", child: PoolWorker},
          {DynamicSupervisor, cluster: @cluster, name: "games"},
          {DynamicSupervisor, cluster: @cluster, name: "carts", consistency: :eventual},
          {Singleton, cluster: @cluster, name: "stopped", child: {PoolWorker, nil}}
        ],
        do: {:ok, _} = Beam.start_child(beam, child)

    {:ok, _} = Beam.start_child(beam, orphans)
    child = %{id: 1, start: {PoolWorker, :start_link, [nil]}}
    start = [{@cluster, "orphans"}, child]
    eventually(fn -> match?({:ok, _}, Beam.on(beam, DynamicSupervisor, :start_child, start)) end)

    for name <- ["mailer", "stopped"],
        do: eventually(fn -> Beam.on(beam, Singleton, :owner, [{@cluster, name}]) end)

    eventually(fn -> get(page <> "ready") =~ "ok" end)
    Beam.stop_child(beam, {Singleton, @cluster, "stopped"})
    Beam.stop_child(beam, Supervisor.child_spec(orphans, []).id)
    :ok = Beam.on(beam, Placement, :drain, [@cluster, beam.node])
    BeamMember.kill(doomed)

    counts? = fn count ->
      texts = [get(page <> "metrics"), Beam.on(beam, Tiebeam.Metrics, :prometheus, [@cluster])]
      Enum.all?(texts, &(&1 =~ ~r/^tiebeam_unowned_work #{count}(\.0)?$/m))
    end

    eventually(fn -> counts?.(5) end)

    expected = [
      %{kind: :supervisor, name: ~s("carts"), partitions: 256, children: nil},
      %{kind: :supervisor, name: ~s("games"), partitions: 256, children: nil},
      %{kind: :supervisor, name: ~s("orphans"), partitions: 256, children: 1},
      %{kind: :pool, name: ~s("api"), partitions: nil, children: nil},
      %{kind: :singleton, name: ~s("mailer"), partitions: nil, children: nil}
    ]

    inventory = Beam.on(beam, Tiebeam.Status.Inventory, :scan, [@cluster])
    assert Tiebeam.Status.Inventory.truncate(inventory).unowned.list == expected
    {:ok, status} = Tiebeam.Discovery.JSON.decode(get(page <> "status"))

    assert for(row <- status["cluster"]["unowned"]["list"], do: {row["kind"], row["name"]}) ==
             for(row <- expected, do: {"#{row.kind}", row.name})

    assert Enum.at(status["cluster"]["unowned"]["list"], 2)["children"] == "1"

    for %{kind: kind, name: name} <- expected do
      warning = "#{kind} #{name} has no owner"
      assert {:ok, _} = OsProcess.await_line(rust.process, ~r/#{warning}/)
      eventually(fn -> File.read!(log) =~ warning end)
    end

    :ok = Beam.on(beam, Placement, :uncordon, [@cluster, beam.node])
    for child <- [singleton, orphans], do: {:ok, _} = Beam.start_child(beam, child)
    eventually(fn -> counts?.(0) end)
  end

  test "after a node's crash, the log says what has restarted without its state" do
    name = Net.name("b")
    options = [voters: [name], join: [name]]
    [beam, doomed] = for node <- [name, Net.name("d")], do: BeamMember.start(node, options)
    rust = RustMember.start(Net.name("r"), join: [name], args: ["--voters", "#{name}"])
    singleton = {Singleton, cluster: @cluster, name: "mailer", child: {PoolWorker, nil}}
    supervisor = {DynamicSupervisor, cluster: @cluster, name: "games"}
    for child <- [singleton, supervisor], do: {:ok, _} = Beam.start_child(doomed, child)

    for id <- 1..3 do
      start = [{@cluster, "games"}, %{id: id, start: {PoolWorker, :start_link, [nil]}}]

      eventually(fn ->
        match?({:ok, _}, Beam.on(doomed, DynamicSupervisor, :start_child, start))
      end)
    end

    eventually(fn -> Beam.on(doomed, Singleton, :owner, [{@cluster, "mailer"}]) end)
    read = [{:tiebeam, rust.node}, {:kv, :get, "any"}, :infinity]
    eventually(fn -> Beam.on(beam, GenServer, :call, read) == :not_found end)
    BeamMember.kill(doomed)
    for child <- [singleton, supervisor], do: {:ok, _} = Beam.start_child(beam, child)

    for work <- [~s("mailer" restarted), ~s("games" restarted 3 of its children, each)] do
      line = ~r/#{work} without its state, because #{doomed.node} went down/
      assert {:ok, _} = OsProcess.await_line(rust.process, line)
    end
  end

  defp get(url) do
    {:ok, _} = Application.ensure_all_started(:inets)
    {:ok, {_status, _headers, body}} = :httpc.request(:get, {url, []}, [], body_format: :binary)
    body
  end
end
