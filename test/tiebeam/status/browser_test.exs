# The status page in Chromium, from `Tiebeam.Plug` and from the CLI.
if :rust in Support.Target.kinds() do
  defmodule Tiebeam.Status.BrowserTest do
    use Support.NodeCase

    import Support.Browser, only: [await: 3, await_text: 3, await_text: 4, eval: 2, text: 2]

    alias Support.{Beam, BeamMember, Browser, CounterChild, Holder, HttpProxy, Net}
    alias Support.{OsProcess, PlugServer, RustMember}
    alias Tiebeam.{DynamicSupervisor, KV, Lock, Registry, Singleton}

    @moduletag :full
    @moduletag timeout: 600_000

    @cluster BeamMember.cluster()
    @markup "<img src=x onerror=alert(1)>"

    # How long the page may take to show a change that its node knows of, under load.
    @soon 20_000

    setup do
      {:ok, _} = Application.ensure_all_started(:inets)
      voters = [Net.name("b"), Net.name("r"), Net.name("s")]
      [beam, rust, spare] = Enum.zip_with([:beam, :rust, :rust], voters, &start(&1, &2, voters))
      eventually(fn -> match?({:ok, _}, on(beam, KV, :put, ["key", "value"])) end)
      %{browser: Browser.start(), voters: voters, beam: beam, rust: rust, spare: spare}
    end

    defp start(:beam, node, voters) do
      beam = BeamMember.start(node, voters: voters, join: voters)
      port = Beam.on(beam, PlugServer, :start, [[cluster: @cluster, at: "/ops"]])
      url = "http://127.0.0.1:#{port}/ops/"
      Map.merge(beam, %{kind: :beam, url: url, os_pid: Beam.os_pid(beam)})
    end

    defp start(:rust, node, voters),
      do: start_rust(node, join: voters, args: ["--voters", Enum.join(voters, ",")])

    defp start_rust(node, options) do
      options = Keyword.update!(options, :args, &(&1 ++ ["--http", "127.0.0.1:0"]))
      rust = RustMember.start(node, options)
      {:ok, [url]} = OsProcess.await_line(rust.process, ~r"^http://\S+$")
      Map.merge(rust, %{url: url, os_pid: OsProcess.os_pid(rust.process)})
    end

    defp kill(%{kind: :beam} = beam), do: BeamMember.kill(beam)
    defp kill(%{kind: :rust} = rust), do: OsProcess.kill(rust.process)

    defp on(beam, module, function, args), do: Beam.on(beam, module, function, [@cluster | args])

    defp start_supervisor(beam, name, ids) do
      {:ok, _} =
        Beam.start_child(beam, {DynamicSupervisor, cluster: @cluster, name: name, settle: 0})

      for id <- ids,
          args = [{@cluster, name}, CounterChild.spec(id)],
          do: {:ok, _} = Beam.on(beam, DynamicSupervisor, :start_child, args)
    end

    defp hold_lock(beam, name) do
      {pid, {:ok, _token}} = Beam.on(beam, Holder, :start, [Lock, :acquire, [@cluster, name]])
      pid
    end

    defp open_healthy(browser, url) do
      tab = Browser.open(browser, url)
      await_text(tab, "#state.good", "Healthy")
      tab
    end

    defp await_stale(tab, cause) do
      await_text(tab, "#stale", cause, @soon)
      assert text(tab, "#state.bad") =~ "Stale"
      assert text(tab, "#stale") =~ ~r/This data is \d+ (s|min|h)/
      assert eval(tab, "document.title") =~ ~r/^Stale/
      assert text(tab, "main.stale #members") =~ "alive"
    end

    # Returns the advice of `/ready`, without the markup and the line breaks of the page.
    defp ready_advice(node) do
      {_status, _headers, body} = HttpProxy.forward(node.url).("ready")
      [_check, advice] = String.split(to_string(body), "singletons cannot run: ")
      advice |> String.replace(["`", "Command: "], "") |> String.trim()
    end

    for host <- [:beam, :rust] do
      test "#{host}: after a freeze, a lost quorum shows with its remedy", context do
        own = context[unquote(host)]
        others = [context.beam, context.rust, context.spare] -- [own]
        start_supervisor(context.beam, "games", [1])
        tab = open_healthy(context.browser, own.url)
        await(tab, "document.title", "Healthy · #{own.node} · Tiebeam")
        await_text(tab, "#placement", "supervisor")

        OsProcess.send_signal(own.os_pid, :STOP)
        await_stale(tab, "old")
        assert eval(tab, "getComputedStyle(document.querySelector('main')).opacity") == "1"
        await_text(tab, "#stale", ~r/This data is (1[4-9]|[2-5]\d) s old/)
        Enum.each(others, &kill/1)
        OsProcess.send_signal(own.os_pid, :CONT)

        await_text(tab, "#state.bad", ~r/^Quorum lost/, @soon)
        assert eval(tab, "document.title") =~ ~r/^Quorum lost/
        await_text(tab, "#troubles strong", "Do not stop the survivors")

        eventually(fn ->
          String.replace(text(tab, "#troubles"), ~r/\s+/, " ") =~ ready_advice(own)
        end)

        await_text(tab, ".tiles", ~r/^1\s+member alive, 2.dead/u)
        refute text(tab, "#members") =~ ~r/\d (ms|µs)/u
        assert text(tab, "#placement .name") == ~s("games"\nsupervisor)

        for other <- others, do: start(other.kind, other.node, context.voters)
        await_text(tab, "#troubles", "2 voters restarted without data")

        await_text(
          tab,
          "#troubles",
          "they have restarted without their data, so force a new group"
        )

        assert [_, _, _] = String.split(text(tab, "#members"), "lost its data")
        assert text(tab, "#voters") == "1 of 3"
      end
    end

    test "no fault of a proxy looks live, and the page recovers from each", context do
      forward = HttpProxy.forward(context.rust.url)
      proxy = HttpProxy.start(forward)
      tab = open_healthy(context.browser, proxy.url)
      cached = forward.("status")

      for {handler, cause} <- [
            {fn _path -> :hang end, "The node does not answer"},
            {fn _path -> {502, [], "<h1>Bad Gateway</h1>"} end, "HTTP 502"},
            {fn _path -> {302, [{"location", "/login"}], ""} end, "log in again"},
            {fn _path -> {200, [], "<h1>Log in</h1>"} end, "not from a Tiebeam node"},
            {fn _path -> {200, [], "{}"} end, "not from a Tiebeam node"},
            {fn _path -> cached end, "from its cache"},
            {&put_elem(forward.(&1), 1, [{"age", 120}]), "2 min old"}
          ] do
        HttpProxy.set(proxy, handler)
        await_stale(tab, cause)
        HttpProxy.set(proxy, forward)
        await_text(tab, "#state.good", "Healthy", @soon)
        assert text(tab, "#stale") == ""
      end

      # The monotonic clock stands still while a computer sleeps.
      HttpProxy.set(proxy, fn _path -> :hang end)
      await_text(tab, "#age", ~r/updated [3-9] s ago/)
      eval(tab, "{ const now = Date.now; Date.now = () => now() + 3600000 }")
      await_stale(tab, "1 h 0 min old")
    end

    test "a node whose own view is old is stale", %{browser: browser, beam: beam} do
      tab = open_healthy(browser, beam.url)
      :ok = Beam.on(beam, :sys, :suspend, [:tiebeam])
      await_stale(tab, "its view of the cluster has stopped updating")
      :ok = Beam.on(beam, :sys, :resume, [:tiebeam])
      await_text(tab, "#state.good", "Healthy")
    end

    test "the title of a hidden tab follows the state", context do
      tab = open_healthy(context.browser, context.rust.url)
      Browser.open(context.browser, context.rust.url <> "health")
      await(tab, "document.visibilityState", "hidden")
      kill(context.spare)
      await(tab, "document.title", ~r/^Degraded: 1 voter down/)
      kill(context.rust)
      await(tab, "document.title", ~r/^Stale/)
    end

    test "a node that returns without a cluster shows no tables", context do
      proxy = HttpProxy.start(HttpProxy.forward(context.rust.url))
      tab = open_healthy(context.browser, proxy.url)
      kill(context.rust)
      await_stale(tab, "HTTP 502")
      alone = start_rust(context.rust.node, args: ["--no-cluster"])
      HttpProxy.set(proxy, HttpProxy.forward(alone.url))
      await_text(tab, "#state", "No cluster", @soon)
      refute text(tab, "body") =~ to_string(context.spare.node)

      # Without its trailing slash, the plug's URL redirects.
      tab = Browser.open(context.browser, String.trim_trailing(context.beam.url, "/"))
      await_text(tab, "#members", to_string(context.spare.node))
      BeamMember.stop_cluster(context.beam)
      await_text(tab, "#state.bad", "Cluster not running", @soon)
      refute text(tab, "body") =~ to_string(context.spare.node)
    end

    test "all work that does not run turns the header red", %{beam: beam} = context do
      start_supervisor(beam, "jobs", 1..3)
      crash = %{id: 1, start: {Task, :start_link, [:erlang, :exit, [@markup]]}}
      singleton = {Singleton, cluster: @cluster, name: "gateway", cooldown: 100, child: crash}
      {:ok, _} = Beam.start_child(beam, singleton)
      kill(context.spare)

      [_from_plug, tab] =
        for node <- [beam, context.rust] do
          tab = Browser.open(context.browser, node.url)
          await_text(tab, "#state.bad", ~r/^1 singleton failing \+\d more/)
          await_text(tab, "#troubles", "Degraded: 1 voter down")
          await(tab, "document.title", ~r/^1 singleton failing/)
          assert text(tab, "#failing .name") == ~s("gateway"\nsingleton)
          assert text(tab, "#failing .reason") =~ @markup
          assert eval(tab, "document.images.length") == "0"
          tab
        end

      start(:rust, context.spare.node, context.voters)
      await_text(tab, "#voters", "3 of 3")
      kill(beam)
      await_text(tab, "#troubles", "3 stored children run nowhere")
      assert text(tab, "#state.bad") != ""
      assert text(tab, "#unowned") =~ ~s("jobs")
    end

    test "a crash loop among a ring's failures shows with its reason", %{beam: beam} = context do
      start_supervisor(beam, "jobs", [])
      pid = hold_lock(beam, {"שלום", "עולם"})
      cause = "exited in: call(#{String.duplicate("x", 200)})\n    ** (EXIT) no connection"
      failing = %{reason: cause, since: 1_000, failures: 7}

      for slot <- 0..255,
          name = {:ring, "carts", slot, beam.node},
          do: :ok = on(beam, Registry, :register, [name, pid, failing, [scope: :tiebeam_failing]])

      code = "Process.sleep(1_000); raise <<77, 252, 108, 108, 101, 114>>"
      child = %{id: "import", start: {Task, :start_link, [Code, :eval_string, [code]]}}
      {:ok, _} = Beam.on(beam, DynamicSupervisor, :start_child, [{@cluster, "jobs"}, child])

      for node <- [beam, context.rust] do
        tab = Browser.open(context.browser, node.url)
        await_text(tab, "#troubles", ~S["import" in "jobs": (RuntimeError) M\xFCller])
        await_text(tab, "#state.bad", "256 ring partitions failing")
        assert text(tab, "#troubles") =~ "no connection"
        assert eval(tab, "document.querySelectorAll('#failing tr').length") == "2"

        assert eval(tab, """
               (([first, second]) => first.offsetLeft < second.offsetLeft)
                 (document.querySelectorAll("#locks bdi"))
               """)

        # The count of failures changes in the selected row.
        eval(
          tab,
          "getSelection().selectAllChildren(document.querySelector('#failing tr + tr td'))"
        )

        count = text(tab, "#failing tr + tr .number")
        eventually(fn -> text(tab, "#failing tr + tr .number") != count end)
        assert eval(tab, "getSelection().toString()") =~ ~s("import")

        for {typed, found} <- [
              {"carts", ~r/"carts".*no connection\s+failing\s+:ring/s},
              {"jobs", ~r/"jobs"\s+supervisor.*"import".*M.xFCller/s}
            ] do
          Browser.type(tab, "#search", typed)
          await_text(tab, "#registry", found)
        end

        OsProcess.send_signal(node.os_pid, :STOP)
        Browser.type(tab, "#search", "other")
        assert text(tab, "#registry") == ""
        OsProcess.send_signal(node.os_pid, :CONT)
      end
    end

    test "a halted state machine turns the header red, with its error", %{beam: beam} = context do
      Beam.on(beam, Code, :eval_string, [
        """
        defmodule Stock do
          use Tiebeam.StateMachine
          def handle_command(count, stock), do: {:reply, :ok, stock + count}
          def handle_query(_query, stock), do: stock
        end
        """
      ])

      options = [cluster: @cluster, name: "stock", argument: 0]
      {:ok, _} = Beam.start_child(beam, Beam.on(beam, Stock, :child_spec, [options]))
      tab = open_healthy(context.browser, beam.url <> "#search=stock")

      {:ok, _} =
        on(beam, KV, :put, ["tiebeam/machine/stock/c/0/0", :erlang.term_to_binary(["7"])])

      await_text(tab, "#state.bad", "1 state machine failing")
      assert text(tab, "#troubles") =~ ~r/"stock" on \S+: .*ArithmeticError/
      await_text(tab, "#registry", ~r/"stock".*ArithmeticError.*state machine/s)
    end

    test "the loss of a supervisor's only node shows without an all-clear", context do
      learner = BeamMember.start(Net.name("l"), voters: context.voters, join: context.voters)
      start_supervisor(learner, "games", 1..3)
      tabs = for node <- [context.beam, context.rust], do: open_healthy(context.browser, node.url)

      for tab <- tabs do
        await_text(tab, "#placement", "256")

        eval(tab, """
        window.seen = [];
        new MutationObserver(() => seen.push(at("state").className))
          .observe(at("state"), { attributes: true }); 0
        """)
      end

      BeamMember.kill(learner)

      eventually(fn ->
        Beam.on(context.beam, Tiebeam.Metrics, :prometheus, [@cluster]) =~ "unowned_work 1"
      end)

      for tab <- tabs do
        await_text(tab, "#troubles", "3 stored children run nowhere")
        refute "good" in Enum.drop_while(eval(tab, "seen"), &(&1 == "good"))
      end
    end

    test "a voter that leaves without a successor is a warning", %{browser: browser} do
      first = start_rust(Net.name("e"), args: ~w(--expect 3))

      others =
        for _ <- 1..2, do: start_rust(Net.name("e"), join: [first.node], args: ~w(--expect 3))

      tab = open_healthy(browser, first.url)
      await_text(tab, "#voters", "3 of 3")
      OsProcess.send_signal(hd(others).os_pid, :TERM)
      await_text(tab, "#state.warning", "Degraded: 2 of 3 voters")
      assert text(tab, "#troubles") =~ "No further voter may fail"
    end

    test "the search finds what the user typed", %{beam: beam} = context do
      [pid | _] = for id <- 1..201, do: hold_lock(beam, {:invoice, id})
      long = String.duplicate("x", 300)

      for name <- [~s(room "12"), "CORP\\ada", "Émile", long <> "one", long <> "two", @markup],
          do: :ok = on(beam, Registry, :register, [name, pid])

      start_supervisor(beam, "games", ["chess"])
      child = CounterChild.spec(0)

      {:ok, _} =
        Beam.start_child(beam, {Singleton, cluster: @cluster, name: "mailer", child: child})

      for node <- [beam, context.rust] do
        tab = Browser.open(context.browser, node.url <> "#search=mailer")
        await_text(tab, "#search + #registry-card", ~r/"mailer"\s+singleton/)

        for {typed, found} <- [
              {~s(room "12"), ~S("room \"12\"")},
              {"CORP\\ada", ~S("CORP\\ada")},
              {"émile", "Émile"},
              {"chess ", ~r/"chess"\s+child\s+"games"/},
              {"xone", long <> "one"},
              {"onerror", @markup},
              {"invoice, 201", ~r/{:invoice, 201}\s+lock/}
            ] do
          Browser.type(tab, "#search", typed)
          await_text(tab, "#registry", found)
          assert text(tab, "#registry-note") == "1 found"
          assert eval(tab, "document.images.length") == "0"
        end

        eval(tab, "location.hash = '#search=invoice'")
        await_text(tab, "#registry-note", "201 found, page 1 of 9")
        eval(tab, "document.querySelector('#next').click()")
        await_text(tab, "#registry-note", "page 2 of 9")

        for page <- 3..9 do
          eval(tab, "at('next').focus(); at('next').click()")
          await_text(tab, "#registry-note", "page #{page} of 9")
        end

        assert eval(tab, "document.activeElement.id") == "next"
      end
    end

    test "nothing needs a sideways swipe, and the keyboard scrolls", %{beam: beam} = context do
      long = String.duplicate("x", 250)
      [pid | _] = for id <- 1..30, do: hold_lock(beam, {long, id})
      failing = %{reason: "the reason " <> long, since: 1_000, failures: 7}
      :ok = on(beam, Registry, :register, [{long, long}, pid, failing, [scope: :tiebeam_failing]])
      :ok = on(beam, Registry, :register, [long, pid])
      start_supervisor(beam, long, [1])
      kill(context.spare)

      for node <- [beam, context.rust] do
        tab = Browser.open(context.browser, node.url)
        await_text(tab, "#members .dead", "dead")
        await_text(tab, "#failing .reason", "the reason")
        await_text(tab, "#registry", long)

        for width <- [1280, 820, 360] do
          Browser.resize(tab, width)

          assert eval(tab, """
                 [...document.querySelectorAll("html, .scroll, td")]
                   .filter((e) => e.scrollWidth > e.clientWidth + 1).map((e) => e.innerText)
                 """) == []
        end

        locks = "document.querySelector('#locks').closest('.scroll')"

        eventually(fn ->
          Browser.press(tab, "Tab", 9)
          eval(tab, "document.activeElement === #{locks}")
        end)

        Browser.press(tab, "End", 35)
        eventually(fn -> eval(tab, "#{locks}.scrollTop > 0") end)
      end
    end
  end
end
