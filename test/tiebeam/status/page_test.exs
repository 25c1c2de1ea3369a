# The status page of one cluster, from `Tiebeam.Plug` and from the CLI.
if :rust in Support.Target.kinds() do
  defmodule Tiebeam.Status.PageTest do
    use Support.NodeCase, async: true

    alias Support.{
      Beam,
      BeamMember,
      CounterChild,
      Holder,
      Net,
      OsProcess,
      PlugServer,
      PoolWorker,
      RustMember
    }

    alias Tiebeam.{DynamicSupervisor, Group, KV, Lock, Pool, Registry, Singleton}

    @cluster BeamMember.cluster()
    @markup "<img src=x onerror=alert(1)>"
    @inventory ~w(names groups singletons locks failing unowned placement quorum leader)

    setup do
      {:ok, _} = Application.ensure_all_started(:inets)
      voters = [beam_node | rust_nodes] = [Net.name("b"), Net.name("r"), Net.name("s")]
      beam = BeamMember.start(beam_node, voters: voters)
      args = ["--voters", Enum.join(voters, ","), "--http", "127.0.0.1:0"]

      [rust, spare] =
        for node <- rust_nodes, do: RustMember.start(node, join: [beam_node], args: args)

      {:ok, [cli]} = OsProcess.await_line(rust.process, ~r"^http://\S+$")

      plug =
        "http://127.0.0.1:#{Beam.on(beam, PlugServer, :start, [[cluster: @cluster, at: "/ops"]])}/ops/"

      populate(beam)
      %{beam: beam, rust: rust, spare: spare, pages: [plug, cli]}
    end

    defp populate(beam) do
      on = &Beam.on(beam, &1, &2, [@cluster | &3])
      eventually(fn -> match?({:ok, _}, on.(KV, :put, ["key", "secret"])) end)
      worker = [cluster: @cluster, child: {PoolWorker, nil}, settle: 0]

      for child <- [
            {Singleton, [name: "mailer"] ++ worker},
            {Singleton, [name: :cron, consistency: :eventual] ++ worker},
            {Pool, cluster: @cluster, name: "api", child: {PoolWorker, nil}},
            {DynamicSupervisor,
             cluster: @cluster, name: "games", consistency: :eventual, settle: 0},
            {DynamicSupervisor,
             cluster: @cluster, name: "idle", consistency: :eventual, settle: 0}
          ],
          do: {:ok, _} = Beam.start_child(beam, child)

      {:ok, _} =
        Beam.on(beam, DynamicSupervisor, :start_child, [{@cluster, "games"}, CounterChild.spec(1)])

      {pid, {:ok, _token}} =
        Beam.on(beam, Holder, :start, [Lock, :acquire, [@cluster, {:lock, @markup}]])

      for id <- 10..39,
          do: :ok = on.(Registry, :register, [{:cart, id}, pid, "secret", [scope: My.Carts]])

      reservation = {:tiebeam, :reservation, "games", 0}
      {_pid, {:ok, _}} = Beam.on(beam, Holder, :start, [Lock, :acquire, [@cluster, reservation]])
      failing = %{reason: @markup, since: 1_000, failures: 7}
      :ok = on.(Registry, :register, [{"games", 2}, pid, failing, [scope: :tiebeam_failing]])
      :ok = on.(Registry, :register, [@markup, pid])
      :ok = on.(Registry, :register, ["primary", pid, "secret", [scope: :strong]])
      :ok = on.(Group, :join, ["lobby", pid, "secret", [scope: :rooms]])
    end

    defp get(url) do
      {:ok, {{_, 200, _}, _headers, body}} =
        :httpc.request(:get, {url, []}, [], body_format: :binary)

      body
    end

    # This decoder returns numbers as text.
    defp json(url) do
      body = get(url)
      refute body =~ "secret"
      {:ok, json} = Tiebeam.Discovery.JSON.decode(body)
      json
    end

    defp cli(host, [command | flags]),
      do:
        System.cmd(Support.RustPeer.program(), [
          command,
          "#{host.node}",
          "--cookie",
          Net.cookie() | flags
        ])

    defp shape(map) when is_map(map), do: Map.new(map, fn {key, value} -> {key, shape(value)} end)
    defp shape([first | _]), do: [shape(first)]
    defp shape(_value), do: :value

    test "the plug and the CLI serve identical pages", %{beam: beam, rust: rust, pages: pages} do
      node = to_string(beam.node)
      open = %{"node" => node, "state" => "open", "reason" => nil}
      share = &[Map.merge(open, %{"slots" => &1, "processes" => &2})]

      placement = [
        %{"kind" => "pool", "name" => ~s("api"), "nodes" => share.("0", "1")},
        %{"kind" => "supervisor", "name" => ~s("games"), "nodes" => share.("256", "1")},
        %{"kind" => "supervisor", "name" => ~s("idle"), "nodes" => share.("256", "0")}
      ]

      [from_plug, from_cli] =
        eventually(fn ->
          statuses = for page <- pages, do: json(page <> "status")
          [first, second] = for status <- statuses, do: Map.take(status["cluster"], @inventory)

          settled? =
            first["placement"]["list"] == placement and first["singletons"]["count"] == "2"

          if settled? and first["quorum"]["alive"] == "3" and first == second, do: statuses
        end)

      assert shape(from_plug) == shape(from_cli)
      cluster = from_plug["cluster"]

      assert %{"names" => %{"count" => "32"}, "groups" => "1", "quorum" => %{"tolerates" => "1"}} =
               cluster

      assert [%{"name" => ~s("mailer")}, %{"name" => ":cron", "token" => nil}] =
               cluster["singletons"]["list"]

      assert [%{"name" => name, "node" => ^node}] = cluster["locks"]["list"]
      assert name == inspect({:lock, @markup})

      assert cluster["failing"]["list"] == [
               %{
                 "kind" => "child",
                 "name" => ~s("games"),
                 "supervisor" => ~s("games"),
                 "id" => "2",
                 "node" => node,
                 "reason" => @markup,
                 "since" => "1000",
                 "failures" => "7"
               }
             ]

      for page <- pages, do: assert(get(page <> "metrics") =~ "\ntiebeam_failing_children 1")

      for status <- [from_plug, from_cli],
          do:
            assert(
              Enum.sort(for m <- status["cluster"]["members"], do: m["role"]) ==
                ~w(leader voter voter)
            )

      for path <- ["", "page.js", "page.css"],
          do: assert([_] = Enum.uniq(for p <- pages, do: get(p <> path)))

      for page <- pages do
        assert %{"count" => "30", "page" => "2", "pages" => "2", "list" => [first | rest]} =
                 json(page <> "names?search=%7B%3ACART%2C+&page=7")

        assert {first, length(rest)} ==
                 {%{
                    "kind" => "name",
                    "name" => "{:cart, 35}",
                    "scope" => "My.Carts",
                    "node" => node
                  }, 4}

        assert %{"list" => [%{"name" => ~s("primary")}]} = json(page <> "names?search=:strong")
      end

      assert Beam.on(beam, Tiebeam, :nodes, [@cluster, [kind: :beam]]) == [beam.node]
      assert [first, _spare] = Beam.on(beam, Tiebeam, :nodes, [@cluster, [kind: :rust]])
      assert first == rust.node
    end

    test "the CLI shows what the page shows", %{beam: beam, rust: rust, pages: pages} do
      node = to_string(beam.node)

      for {host, page} <- Enum.zip([beam, rust], pages) do
        rows = &elem(Tiebeam.Discovery.JSON.decode(elem(cli(host, [&1, "--json"]), 0)), 1)

        eventually(fn ->
          match?([%{"name" => ~s(<<"games">>), "partitions" => "256"}, _], rows.("rings")) and
            match?([%{"state" => "active"}, %{"state" => "active"}], rows.("singletons")) and
            match?([_, _], rows.("children")) and
            match?([%{"title" => "1 child failing"}], json(page <> "status")["problems"])
        end)

        assert [
                 %{"name" => ~s(<<"mailer">>), "node" => ^node},
                 %{"name" => "cron", "token" => nil}
               ] =
                 rows.("singletons")

        assert [
                 %{"id" => "1", "state" => "running", "node" => ^node},
                 %{"id" => "2", "state" => "failing", "reason" => @markup}
               ] = rows.("children")

        eventually(fn ->
          match?([%{"scope" => "rooms", "name" => ~s(<<"lobby">>)}], rows.("groups"))
        end)

        assert shape(rows.("status")) == shape(json(page <> "status"))
        assert {text, 0} = cli(host, ["status"])
        assert text =~ ~s(error: 1 child failing\n  2 in "games": #{@markup}\n)

        for {metric, count} <- [voters: 3, voters_alive: 3, voters_needed: 2, voters_expected: 3],
            do: assert(get(page <> "metrics") =~ ~r/^tiebeam_#{metric} #{count}\b/m)
      end
    end

    @tag :extended
    test "the status shows dead members, and then the advice of /ready", context do
      [plug, cli] = context.pages
      eventually(fn -> json(cli <> "status")["cluster"]["quorum"]["alive"] == "3" end)
      OsProcess.kill(context.spare.process)

      for page <- context.pages do
        dead = %{"status" => "dead", "round_trip" => nil}

        eventually(fn ->
          cluster = json(page <> "status")["cluster"]

          match?(%{"overdue" => "0", "unavailable" => nil}, cluster) and
            dead in Enum.map(cluster["members"], &Map.take(&1, Map.keys(dead)))
        end)
      end

      OsProcess.kill(context.rust.process)

      eventually(fn ->
        advice = json(plug <> "status")["cluster"]["unavailable"] || ""
        {:ok, {_status, _headers, ready}} = :httpc.request(plug <> "ready")
        advice =~ "Do not stop the survivors" and to_string(ready) =~ advice
      end)

      assert {text, 1} =
               eventually(fn -> with {_text, 0} <- cli(context.beam, ["status"]), do: nil end)

      assert text =~ "error: Quorum lost"
      assert text =~ "Do not stop the survivors"
      assert text =~ "\n  tiebeam voters #{context.beam.node} --force-new-cluster\n"
    end
  end
end
