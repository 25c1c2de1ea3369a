# The status page's search, on `Tiebeam.Plug` and on the CLI.
if :rust in Support.Target.kinds() do
  defmodule Tiebeam.Status.SearchTest do
    use Support.NodeCase, async: true

    alias Support.{Beam, BeamMember, CounterChild, Holder, Net, OsProcess, PlugServer}
    alias Support.{PoolWorker, RustMember}
    alias Tiebeam.{DynamicSupervisor, KV, Lock, Registry, Singleton}

    @cluster BeamMember.cluster()
    @long String.duplicate("x", 900)

    # Each name, with the searches that find only it.
    @typed [
      {~s(room "12"), [~s(room "12"), ~s(ROOM  “12”)]},
      {"CORP\\ada", ["corp\\ada"]},
      {"Émile", ["émile", "e\u0301MILE"]},
      {"Zoe\u0308", ["ZOË"]},
      {"user:7", [" user:7 \n"]},
      {"tab\there\#{1} #2\e\u202E", ["tab\there\#{1}"]},
      {@long <> "/order-777", ["order-777"]},
      {@long <> "/order-778", [@long <> "/order-778"]},
      {{:cart, "a\"b", 17}, [~s({:cart, "a"b", 17}), ~s("a\\"b",17)]},
      {{:größe, :"a b", :ok?, :+}, ["{:GRÖSSE, "]},
      {My.Server, ["my.server"]},
      {{:user, ~c"grace"}, ["{:user, 'grace'}", "grace"]},
      {~c"Çelik", ["çelik"]},
      {~c"ef", ["[101, 102]"]},
      {<<"blob:", 255, 0>>, ["blob:"]},
      {Enum.to_list(1000..1150), ["1149, 1150"]}
    ]

    @others [
      {{}, [], "", :"", nil, true, Elixir, :"Elixir.Elixir.A", :"Elixir.a", :Upper, :a@b},
      {1.0, -0.0, 100_000.0, 0.00012, 1.0e-7, 1.5e15, 1.0e16, -2.5e300, -1},
      {[1 | 2], [a: 1, "b c": 2], [{A, 1}], <<1, 2::3>>, <<1::1>>, :"\x01", "\d", &Enum.map/2},
      {%{}, %{name: 1, id: 2, zz: 3}, %{"b" => 1, 2 => 1}, %{__struct__: No.Such, b: 1, aa: 2}},
      {~D[2026-01-02], ~U[2026-01-02 03:04:05Z], MapSet.new([:bb, :c, 1])},
      Integer.pow(2, 8000),
      Integer.pow(2, 8000) + 1
    ]

    setup do
      {:ok, _} = Application.ensure_all_started(:inets)
      beam_node = Net.name("b")
      beam = BeamMember.start(beam_node, voters: [beam_node])
      args = ["--voters", to_string(beam_node), "--http", "127.0.0.1:0"]
      rust = RustMember.start(Net.name("r"), join: [beam_node], args: args)
      {:ok, [cli]} = OsProcess.await_line(rust.process, ~r"^http://\S+$")
      port = Beam.on(beam, PlugServer, :start, [[cluster: @cluster]])
      eventually(fn -> match?({:ok, _}, Beam.on(beam, KV, :put, [@cluster, "key", 1])) end)
      {pid, _} = Beam.on(beam, Holder, :start, [Function, :identity, [nil]])
      %{beam: beam, pid: pid, hosts: ["http://127.0.0.1:#{port}/", cli]}
    end

    defp request(host, query) do
      url = "#{host}names?#{URI.encode_query(query)}"

      {:ok, {{_, status, _}, _headers, body}} =
        :httpc.request(:get, {url, []}, [], body_format: :binary)

      {status, body}
    end

    defp search(host, query) do
      assert {200, body} = request(host, query)
      {:ok, json} = Tiebeam.Discovery.JSON.decode(body)
      json
    end

    # Returns the rows of a page, which both hosts must agree on.
    defp rows(hosts, query) do
      [from_plug, from_cli] = for host <- hosts, do: search(host, query)
      assert from_plug == from_cli
      for row <- from_plug["list"], do: {row["kind"], row["scope"], row["name"]}
    end

    # This decoder returns numbers as text.
    defp await_count(hosts, query, count) do
      for host <- hosts, do: eventually(fn -> search(host, query)["count"] == "#{count}" end)
    end

    test "both hosts find names as typed and as shown", %{beam: beam, pid: pid, hosts: hosts} do
      identifiers = {pid, Beam.on(beam, :erlang, :make_ref, []), hd(Port.list())}
      logged = Beam.on(beam, Kernel, :inspect, [pid])
      typed = [{identifiers, [logged]} | @typed]
      names = Enum.map(typed, &elem(&1, 0)) ++ @others
      for name <- names, do: :ok = Beam.on(beam, Registry, :register, [@cluster, name, pid])
      await_count(hosts, [search: " "], length(names))

      for {name, searches} <- typed, text <- searches do
        shown = Tiebeam.Status.Names.text(name)
        assert {text, rows(hosts, search: text)} == {text, [{"name", ":default", shown}]}
      end

      listed = rows(hosts, [])
      assert length(Enum.uniq(listed)) == length(names)
      for {_, _, shown} = row <- listed, do: assert(rows(hosts, search: shown) == [row])
    end

    @tag :extended
    test "locks, singletons and children are found", %{beam: beam, pid: pid, hosts: hosts} do
      worker = [cluster: @cluster, child: {PoolWorker, nil}, settle: 0]

      for child <- [
            {Singleton, [name: "acme mailer"] ++ worker},
            {Singleton, [name: :acme_cron, consistency: :eventual] ++ worker},
            {DynamicSupervisor,
             cluster: @cluster, name: "games", consistency: :eventual, settle: 0}
          ],
          do: {:ok, _} = Beam.start_child(beam, child)

      child = [{@cluster, "games"}, CounterChild.spec("acme 1")]
      {:ok, _} = Beam.on(beam, DynamicSupervisor, :start_child, child)

      failing = %{reason: <<"no M", 252, "ller">>, since: 1, failures: 3, other: "secret"}

      for {name, scope} <- [
            {{"games", "acme 2"}, :tiebeam_failing},
            {{:singleton, "acme gateway", 0, node(pid)}, :tiebeam_failing},
            {{:ring, "acme ring", 0, node(pid)}, :tiebeam_failing},
            {{:ring, "acme ring", 1, node(pid)}, :tiebeam_failing},
            {"acme", :strong}
          ] do
        arguments = [@cluster, name, pid, failing, [scope: scope]]
        :ok = Beam.on(beam, Registry, :register, arguments)
      end

      locks = for id <- 1001..1201, do: {:job, id}

      for lock <- [{:acme, 1}, {:tiebeam, :reservation, "acme", 0} | locks],
          do: {_pid, {:ok, _}} = Beam.on(beam, Holder, :start, [Lock, :acquire, [@cluster, lock]])

      await_count(hosts, [kind: "lock"], 202)
      await_count(hosts, [search: "ACME"], 8)

      assert rows(hosts, search: "ACME") == [
               {"singleton", nil, ~s("acme mailer")},
               {"singleton", nil, ":acme_cron"},
               {"lock", nil, "{:acme, 1}"},
               {"failing", ~s("games"), ~s("acme 2")},
               {"failing", ":ring", ~s("acme ring")},
               {"failing", ":singleton", ~s("acme gateway")},
               {"child", ~s("games"), ~s("acme 1")},
               {"name", ":strong", ~s("acme")}
             ]

      assert rows(hosts, search: "job, 1201") == [{"lock", nil, "{:job, 1201}"}]
      assert rows(hosts, search: "job", page: 99) == [{"lock", nil, "{:job, 1201}"}]
      assert [{"child", _, _}] = rows(hosts, search: "games", kind: "child")
      assert [{"supervisor", nil, ~s("games")} | _] = rows(hosts, search: "games")
      assert [_, _, _] = rows(hosts, search: "no M")
      assert hd(search(hd(hosts), search: "gateway")["list"])["reason"] == ~S"no M\xFCller"
      assert [{"name", _, _}] = rows(hosts, search: "")
      for hidden <- ["secret", "tiebeam,"], do: assert(rows(hosts, search: hidden) == [])
      for host <- hosts, do: assert({400, _} = request(host, kind: "key"))
    end
  end
end
