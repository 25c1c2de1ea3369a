# Discovery logic and DNS response handling, without other cluster nodes.
defmodule Tiebeam.DiscoveryTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.{Beam, DnsServer, Multicast, Net, ScriptedDiscovery}
  alias Tiebeam.{Discovery, Options}

  alias Tiebeam.Discovery.{
    Connector,
    DNS,
    Epmd,
    ErlangHosts,
    Gossip,
    Kubernetes,
    KubernetesAPI,
    SRV,
    Static
  }

  alias Tiebeam.Discovery.Gossip.Packet

  doctest Tiebeam.Discovery.Name
  doctest Tiebeam.Discovery.Gossip.Packet
  doctest Static
  doctest DNS
  doctest ErlangHosts
  doctest Cluster.Strategy.Tiebeam
  doctest SRV
  doctest Kubernetes

  defmodule Consul do
    @behaviour Discovery
    @impl true
    def init(options), do: "Bearer " <> Keyword.fetch!(options, :secret)
    @impl true
    def find(state), do: {:ok, [], state}
  end

  # These packets come from libcluster: see test/fixture/gossip.exs.
  @golden "native/tiebeam_node/tests/vectors/gossip.txt"

  describe "options" do
    test "DNS takes every query of dns_cluster" do
      for {query, expected} <- [
            {:ignore, []},
            {nil, []},
            {"", []},
            {"a.internal", [{nil, "a.internal"}]},
            {{"app", "a.internal"}, [{"app", "a.internal"}]},
            {["a.internal", {"jobs", "b.internal"}],
             [{nil, "a.internal"}, {"jobs", "b.internal"}]}
          ] do
        options = Tiebeam.Options.validate!(name: Queries, discovery: [{DNS, query: query}])

        assert for(%{state: dns} <- options.discovery, do: {dns[:basename], dns[:query]}) ==
                 expected
      end
    end

    test "a custom strategy receives its secret unchanged" do
      %{start: {_module, _function, [options]}} =
        Tiebeam.child_spec(name: C, discovery: [{Consul, secret: "token"}])

      assert [%Discovery{state: "Bearer token"}] =
               Enum.map(options[:discovery], &Discovery.new!/1)
    end

    test "errors name the invalid option" do
      cases = [
        {:gossip,
         "invalid discovery strategy :gossip: find/1 is not defined; see Tiebeam.Discovery", ""},
        {"dns",
         ~s(expected an entry of :discovery to be a module or {module, options}, got: "dns"), ""},
        {{DNS, 5}, "expected the options of Tiebeam.Discovery.DNS to be a keyword list, got: 5",
         ""},
        {DNS,
         "expected :query of Tiebeam.Discovery.DNS to be a string, {basename, string}, " <>
           "a list of these, or :ignore, got: nil", ""},
        {{DNS, query: "a", basename: "b c"},
         ~s(expected :basename of Tiebeam.Discovery.DNS to be the name of a node before the @, got: "b c"),
         ""},
        {{DNS, query: "a", nameservers: [{127, 0, 0, 1}]},
         "expected :nameservers of Tiebeam.Discovery.DNS to be a list of {address, port}, got: [{127, 0, 0, 1}]",
         ""},
        {{DNS, query: "a", names: 1},
         "unknown or repeated option :names of Tiebeam.Discovery.DNS; the options are :query, :basename, " <>
           ":nameservers, :interval, :connect, :disconnect_vanished", ""},
        {{DNS, query: "a", interval: -1},
         "expected :interval of Tiebeam.Discovery.DNS to be a number of milliseconds, got: -1",
         ""},
        {{DNS, query: "a", connect: :now},
         "expected :connect of Tiebeam.Discovery.DNS to be a tuple of module, function and arguments, got: :now",
         ""},
        {{DNS, query: "a", disconnect_vanished: 1},
         "expected :disconnect_vanished of Tiebeam.Discovery.DNS to be true or false, got: 1",
         ""},
        {{Static, nodes: [1]},
         "expected :nodes of Tiebeam.Discovery.Static to be a list of node names, got: [1]", ""},
        {{Epmd, hosts: [:h]},
         "expected :hosts of Tiebeam.Discovery.Epmd to be a list of hosts, got: [:h]", ""},
        {{Kubernetes, service: "a", names: :pod},
         "missing option :namespace of Tiebeam.Discovery.Kubernetes; names: :pod requires it",
         ""},
        {{ErlangHosts, path: :here},
         "expected :path of Tiebeam.Discovery.ErlangHosts to be a path, got: :here", ""},
        {{KubernetesAPI, selector: "a", server: "http://10.96.0.1"},
         "expected :server of Tiebeam.Discovery.KubernetesAPI to be an address that begins with https://, got: " <>
           ~s("http://10.96.0.1"), ""},
        {{Gossip, multicast_addr: "1.2.3"},
         ~s(expected :multicast_addr of Tiebeam.Discovery.Gossip to be an IPv4 address, got: "1.2.3"),
         ""}
      ]

      for {entry, message, prefix} <- cases do
        assert_raise ArgumentError, prefix <> message, fn ->
          Options.validate!(name: A, discovery: [entry])
        end
      end

      assert_raise ArgumentError,
                   "expected the option :discovery to be a list, got: Tiebeam.Discovery.DNS",
                   fn ->
                     Options.validate!(name: A, discovery: DNS)
                   end
    end

    test "omitted options use the strategy's defaults" do
      assert %{
               module: DNS,
               interval: 5_000,
               connect: {:net_kernel, :connect_node, []},
               disconnect_vanished: false
             } = Discovery.new!({DNS, query: "app"})

      assert %{interval: 10, disconnect_vanished: true} =
               Discovery.new!({DNS, query: "app", interval: 10, disconnect_vanished: true})

      assert %{interval: 0, state: %{port: 45_892, target: {233, 252, 1, 32}}} =
               Discovery.new!(Gossip)
    end

    test "a secret may be a function and is redacted" do
      for secret <- ["somepassword", fn -> "somepassword" end] do
        discovery = Discovery.new!({Gossip, secret: secret})
        assert discovery.state.key.() == :crypto.hash(:sha256, "somepassword")
        refute inspect(discovery, limit: :infinity) =~ "somepassword"
      end
    end
  end

  describe "gossip packets" do
    defp golden do
      for line <- File.stream!(@golden), not String.starts_with?(line, "#") do
        [node, secret, packet] = line |> String.trim_trailing("\n") |> String.split("\t")

        {node, if(secret == "-", do: nil, else: Packet.key(secret)),
         Base.decode16!(packet, case: :lower)}
      end
    end

    test "libcluster packets decode only with their secret" do
      assert length(golden()) > 10

      for {node, key, packet} <- golden() do
        assert Packet.read(packet, key) == {:ok, node}
        assert Packet.read(packet, Packet.key("another")) == :error
        if key, do: assert(Packet.read(packet) == :error)
      end
    end

    test "encoded packets match libcluster's format" do
      iv = :crypto.strong_rand_bytes(16)

      for {node, key, _packet} <- golden() do
        written = Packet.write(node, key, iv)
        assert Packet.read(written, key) == {:ok, node}

        plain =
          if key do
            <<^iv::binary-size(16), encrypted::binary>> = written

            :crypto.crypto_one_time(:aes_256_cbc, key, iv, encrypted,
              encrypt: false,
              padding: :pkcs_padding
            )
          else
            written
          end

        "heartbeat::" <> term = plain
        assert :erlang.binary_to_term(term) == %{node: String.to_atom(node)}
      end
    end

    test "invalid names are ignored without creating atoms" do
      for term <- [
            <<131, 119, 1, "a">>,
            <<131, 116, 0::32>>,
            <<131, 116, 1::32, 119, 4, "node", 107, 3::16, "a@b">>,
            <<131, 116, 1::32, 119, 4, "node", 119, 3, "a b">>,
            <<131, 116, 1::32, 119, 4, "node", 119, 3, "a@b", 0>>,
            <<131, 116, 1::32, 119, 4, "node", 100, 0xFFFF::16, "a@b">>,
            <<131, 116, 0xFFFFFFFF::32>>,
            <<131, 80, 0x7FFFFFFF::32, 120, 156, 3, 0>>
          ],
          do: assert(Packet.read("heartbeat::" <> term) == :error)

      assert Packet.read("heartbeat::" <> String.duplicate("x", 1024)) == :error

      name = "made_up#{System.unique_integer([:positive])}@h"
      assert Packet.read(Packet.write(name)) == {:ok, name}
      assert_raise ArgumentError, fn -> String.to_existing_atom(name) end
    end

    test "invalid padding is rejected" do
      {key, iv} = {Packet.key("somepassword"), <<0::128>>}
      # The packet has 28 bytes, so four bytes of padding are missing.
      plain = Packet.write("a@h")
      encrypt = &(iv <> :crypto.crypto_one_time(:aes_256_cbc, key, iv, plain <> &1, true))
      assert Packet.read(encrypt.(<<4, 4, 4, 4>>), key) == {:ok, "a@h"}

      for padding <- [<<1, 2, 3, 4>>, <<0, 0, 0, 0>>, <<4, 4, 4, 17>>, <<4, 4, 4, 255>>],
          do: assert(Packet.read(encrypt.(padding), key) == :error)
    end

    test "truncated and corrupt packets never raise" do
      for {_node, key, packet} <- golden() do
        for size <- 0..(byte_size(packet) - 1) do
          assert Packet.read(binary_part(packet, 0, size), key) == :error
        end

        for at <- 0..(byte_size(packet) - 1), bit <- [1, 16, 255] do
          {head, <<byte, tail::binary>>} = :erlang.split_binary(packet, at)
          Packet.read(<<head::binary, Bitwise.bxor(byte, bit), tail::binary>>, key)
        end
      end
    end
  end

  describe "gossip" do
    @describetag skip: Multicast.skip()

    # Collects the names that are found until `name` is among them.
    defp found(state, name, acc \\ []) do
      {:some, names, state} = Gossip.find(state)
      names = acc ++ names
      if name in names, do: names, else: found(state, name, names)
    end

    for secret <- [nil, "somepassword"] do
      @tag secret: secret
      test "multicast heartbeats round-trip with secret #{inspect(secret)}", %{secret: secret} do
        key = secret && Packet.key(secret)
        {port, group} = {Multicast.port!(), {233, 252, 1, 32}}
        options = [port: port, if_addr: "127.0.0.1", secret: secret]
        socket = Multicast.open(port)
        search = Task.async(fn -> options |> Gossip.init() |> found("found@h") end)
        assert {:ok, {_address, _port, packet}} = :gen_udp.recv(socket, 0, 30_000)
        assert Packet.read(packet, key) == {:ok, Atom.to_string(node())}
        if key, do: assert(Packet.read(packet) == :error)
        other = if key, do: nil, else: Packet.key("another")

        for {name, key} <- [{"another@h", other}, {"found@h", key}] do
          :ok =
            :gen_udp.send(
              socket,
              group,
              port,
              Packet.write(name, key, :crypto.strong_rand_bytes(16))
            )
        end

        # Packets arrive in order, so the other one would have been found before.
        refute "another@h" in Task.await(search, 30_000)
      end
    end

    @tag skip: Multicast.skip() || Support.Net.skip_without_loopback_range()
    test "broadcast heartbeats round-trip" do
      {port, address} = {Multicast.port!(), {127, 255, 255, 255}}
      options = [port: port, broadcast_only: true, multicast_addr: address, if_addr: "127.0.0.1"]

      {:ok, socket} =
        :gen_udp.open(port, [:binary, active: false, reuseaddr: true, broadcast: true])

      search = Task.async(fn -> options |> Gossip.init() |> found("found@h") end)
      assert {:ok, {{127, 0, 0, 1}, _port, packet}} = :gen_udp.recv(socket, 0, 30_000)
      assert Packet.read(packet) == {:ok, Atom.to_string(node())}
      :ok = :gen_udp.send(socket, address, port, Packet.write("found@h"))
      assert "found@h" in Task.await(search, 30_000)
    end
  end

  describe "DNS" do
    setup do
      dns = start_supervised!(DnsServer)
      %{dns: dns, servers: [nameservers: [DnsServer.address(dns)]]}
    end

    test "addresses map to node names", %{dns: dns, servers: servers} do
      state = DNS.init([query: "app.internal", basename: "app"] ++ servers)
      assert {:ok, [], ^state} = DNS.find(state)
      DnsServer.set(dns, "app.internal", [])
      assert {:ok, [], ^state} = DNS.find(state)

      DnsServer.set(dns, "app.internal",
        a: {10, 0, 0, 5},
        aaaa: {0xFD00, 0, 0, 0, 0, 0, 0, 5},
        a: {10, 0, 0, 6}
      )

      assert {:ok, ["app@10.0.0.5", "app@10.0.0.6", "app@fd00::5"], ^state} = DNS.find(state)
      DnsServer.set(dns, "app.internal", :broken)
      assert {:error, {"app.internal", {:a, _reason}}, ^state} = DNS.find(state)
      # The basename defaults to the test node's.
      DnsServer.set(dns, "app.internal", a: {10, 0, 0, 5})
      local = node() |> Atom.to_string() |> String.split("@") |> hd()
      assert {:ok, [name], _} = DNS.find(%{state | basename: nil})
      assert name == local <> "@10.0.0.5"
    end

    test "a truncated TCP response is incomplete", %{dns: dns, servers: servers} do
      host = &~c"app-#{&1}.app-headless.production.svc.cluster.local"
      DnsServer.set(dns, "app", for(n <- 1..4_000, do: {:srv, {0, 0, 4369, host.(n)}}))
      # Under load the response may be late, so retry the lookup.
      find = fn ->
        with {:error, _reason, _state} <- SRV.find(SRV.init([query: "app"] ++ servers)), do: nil
      end

      assert {:some, names, _} = eventually(find)
      assert length(names) > 500
    end

    @tag :full
    test "an unresponsive server returns an error", %{dns: dns, servers: servers} do
      DnsServer.set(dns, "app.internal", :silent)
      state = DNS.init([query: "app.internal"] ++ servers)
      assert {:error, {"app.internal", {:a, :timeout}}, ^state} = DNS.find(state)
    end

    test "SRV targets map to node names", %{dns: dns, servers: servers} do
      DnsServer.set(dns, "_app._tcp.internal",
        srv: {0, 0, 4369, ~c"h1.internal"},
        srv: {9, 9, 1, ~c"h2.internal"}
      )

      state = SRV.init([query: "_app._tcp.internal", basename: "app"] ++ servers)
      assert {:ok, names, ^state} = SRV.find(state)
      assert Enum.sort(names) == ["app@h1.internal", "app@h2.internal"]
      DnsServer.set(dns, "_app._tcp.internal", :broken)
      assert {:error, {"_app._tcp.internal", {:srv, _reason}}, ^state} = SRV.find(state)
    end

    test "headless service pods support three naming schemes", %{dns: dns, servers: servers} do
      name = "app-headless.prod.svc.cluster.local"

      DnsServer.set(dns, name,
        a: {10, 0, 0, 5},
        srv: {0, 50, 4369, ~c"app-0." ++ to_charlist(name)}
      )

      options = [service: "app-headless", namespace: "prod", basename: "app"] ++ servers

      for {names, expected} <- [
            address: "app@10.0.0.5",
            pod: "app@10-0-0-5.prod.pod.cluster.local",
            hostname: "app@app-0." <> name
          ] do
        assert {:ok, [^expected], _} = Kubernetes.find(Kubernetes.init([names: names] ++ options))
      end

      # A dual-stack pod gets one name. It uses IPv4, like this node's name.
      DnsServer.set(dns, name, a: {10, 0, 0, 5}, aaaa: {0xFD00, 0, 0, 0, 0, 0, 0, 5})
      assert {:ok, ["app@10.0.0.5"], _} = Kubernetes.find(Kubernetes.init(options))
      DnsServer.set(dns, name, aaaa: {0xFD00, 0, 0, 0, 0, 0, 0, 5})
      assert {:ok, ["app@fd00::5"], _} = Kubernetes.find(Kubernetes.init(options))
    end
  end

  test "an epmd lookup lists a node for each host, and is partial if one is unreachable" do
    [alive, host] = node() |> Atom.to_string() |> String.split("@")
    find = fn hosts -> Epmd.find(Epmd.init(hosts: hosts, matching: alive)) end
    local = Atom.to_string(node())
    assert {:ok, [^local], _} = find.([host])
    assert {:some, [^local, _unreachable], _} = find.([host, "no\x01host"])
    # The host does not resolve yet, like a pod that is not running.
    pending = String.duplicate("a", 64)
    assert {:ok, names, _} = find.([pending])
    assert names == ["#{alive}@#{pending}", local]
  end

  describe "hosts file" do
    test "every lookup rereads the file and queries epmd" do
      path = Support.Scratch.path()
      [alive, host] = node() |> Atom.to_string() |> String.split("@")
      state = ErlangHosts.init(path: path, matching: alive)
      assert {:error, {^path, :enoent}, ^state} = ErlangHosts.find(state)
      File.write!(path, "% No hosts yet.\n")
      assert {:ok, [], ^state} = ErlangHosts.find(state)
      File.write!(path, "'#{host}'.\n")
      assert {:ok, [name], ^state} = ErlangHosts.find(state)
      assert name == Atom.to_string(node())
      File.write!(path, "'#{host}'")
      assert {:error, {^path, {_line, :erl_parse, _reason}}, ^state} = ErlangHosts.find(state)
    end
  end

  describe "system resolver" do
    # The settings match a pod's /etc/resolv.conf.
    setup do
      dns = start_supervised!(DnsServer)
      {{127, 0, 0, 1}, port} = DnsServer.address(dns)

      path = Support.Scratch.dir()

      File.write!(
        path <> "/resolv.conf",
        "search prod.svc.cluster.local svc.cluster.local\noptions ndots:5\n"
      )

      # inet reloads the file after five seconds if its atime has changed, and then forgets the
      # name server. Reads do not update an atime in the future.
      stat = File.stat!(path <> "/resolv.conf", time: :posix)
      File.write_stat!(path <> "/resolv.conf", %{stat | atime: stat.atime + 3600}, time: :posix)

      # resolv.conf cannot specify a port, so the server is set in inetrc. The lookup method keeps
      # the VM away from the machine's own servers.
      File.write!(
        path <> "/inetrc",
        ~s({resolv_conf, "#{path}/resolv.conf"}.\n{nameserver, {127,0,0,1}, #{port}}.\n) <>
          "{lookup, [file]}.\n"
      )

      %{
        dns: dns,
        peer: Beam.start_peer(Net.name("dns"), env: %{"ERL_INETRC" => path <> "/inetrc"})
      }
    end

    test "lookups use the search domains", %{dns: dns, peer: peer} do
      DnsServer.set(dns, "app.prod.svc.cluster.local", a: {10, 0, 0, 5})

      DnsServer.set(dns, "app.other.svc.cluster.local",
        a: {10, 0, 0, 6},
        srv: {0, 0, 1, ~c"app-0.example"}
      )

      # The name has fewer than five dots, so it is tried last.
      DnsServer.set(dns, "app.other", a: {10, 0, 0, 7})
      find = fn module, state -> Beam.on(peer, module, :find, [state]) end

      for {service, expected} <- [
            {"app", "x@10.0.0.5"},
            {"app.other", "x@10.0.0.6"},
            {"app.other.svc.cluster.local.", "x@10.0.0.6"}
          ] do
        assert {:ok, [^expected], _} =
                 find.(Kubernetes, Kubernetes.init(service: service, basename: "x"))

        assert {:ok, [^expected], _} = find.(DNS, DNS.init(query: service, basename: "x"))
      end

      assert {:ok, ["x@app-0.example"], _} =
               find.(SRV, SRV.init(query: "app.other", basename: "x"))

      assert {:ok, [], _} = find.(DNS, DNS.init(query: "nobody.example.", basename: "x"))
      DnsServer.set(dns, "app.broken", :broken)

      assert {:error, {"app.broken.", {:a, _}}, _} =
               find.(DNS, DNS.init(query: "app.broken.", basename: "x"))
    end

    # All addresses must be found. inet's cache of 100 records would drop some of them, and live
    # nodes would be disconnected.
    test "every lookup returns all addresses", %{dns: dns, peer: peer} do
      addresses = for n <- 0..999, do: {10, 0, div(n, 250), rem(n, 250)}

      DnsServer.set(
        dns,
        "app.prod.svc.cluster.local",
        for(address <- addresses, do: {:a, address})
      )

      state = DNS.init(query: "app", basename: "app")

      for _lookup <- 1..3 do
        assert {:ok, names, ^state} = Beam.on(peer, DNS, :find, [state])
        assert names == Enum.map(addresses, &"app@#{:inet.ntoa(&1)}")
      end

      # TTLs are ignored, so a removed address disappears immediately.
      DnsServer.set(dns, "app.prod.svc.cluster.local", a: {10, 0, 0, 1})
      assert {:ok, ["app@10.0.0.1"], ^state} = Beam.on(peer, DNS, :find, [state])
    end

    test "a failed search domain is not an empty result", %{dns: dns, peer: peer} do
      state = DNS.init(query: "app", basename: "x")
      find = fn -> peer |> Beam.on(DNS, :find, [state]) |> Tuple.delete_at(2) end
      assert find.() == {:ok, []}
      DnsServer.set(dns, "app.prod.svc.cluster.local", :broken)
      assert find.() == {:error, {"app", {:a, :servfail}}}
      # Records from another domain may belong to another service, so the result is partial.
      DnsServer.set(dns, "app.svc.cluster.local", a: {10, 0, 0, 6})
      assert find.() == {:some, ["x@10.0.0.6"]}
      DnsServer.set(dns, "app.prod.svc.cluster.local", a: {10, 0, 0, 5})
      assert find.() == {:ok, ["x@10.0.0.5"]}
    end

    # A service's first pod finds no ready pod. The host's name servers, which resolve names
    # outside the cluster, may fail.
    test "an empty reply for the pod's domain is trusted", %{dns: dns, peer: peer} do
      DnsServer.set(dns, "app", :broken)
      find = fn module, state -> peer |> Beam.on(module, :find, [state]) |> Tuple.delete_at(2) end

      for names <- [:address, :hostname] do
        state = Kubernetes.init(service: "app", names: names, basename: "x")
        assert find.(Kubernetes, state) == {:some, []}
        DnsServer.set(dns, "app.prod.svc.cluster.local", :broken)
        assert {:error, {"app", {_type, :servfail}}} = find.(Kubernetes, state)
        DnsServer.set(dns, "app.prod.svc.cluster.local", [])
      end

      assert {:error, {"app", {:a, :servfail}}} =
               find.(DNS, DNS.init(query: "app", basename: "x"))
    end

    # FQDNs are usually written without the trailing dot. In a pod, such a name has too few dots
    # (`ndots`) to be tried as an absolute name first.
    test "an empty reply for a full name is trusted", %{dns: dns, peer: peer} do
      name = "app.prod.svc.cluster.local"
      state = & &1.init(query: name, basename: "x")

      find = fn module ->
        peer |> Beam.on(module, :find, [state.(module)]) |> Tuple.delete_at(2)
      end

      DnsServer.set(dns, "#{name}.svc.cluster.local", :broken)
      for module <- [DNS, SRV], do: assert(find.(module) == {:some, []})

      # Records under a later candidate name are still found.
      DnsServer.set(dns, "#{name}.prod.svc.cluster.local",
        a: {10, 0, 0, 5},
        srv: {0, 0, 1, ~c"app-0.example"}
      )

      assert find.(DNS) == {:ok, ["x@10.0.0.5"]}
      assert find.(SRV) == {:ok, ["x@app-0.example"]}
      DnsServer.set(dns, name, a: {10, 0, 0, 6})
      assert find.(DNS) == {:ok, ["x@10.0.0.6"]}
      DnsServer.set(dns, name, :broken)
      assert find.(DNS) == {:some, ["x@10.0.0.5"]}
      DnsServer.replace(dns, %{name => :broken})
      assert find.(DNS) == {:error, {name, {:a, :servfail}}}
    end
  end

  describe "connector" do
    defp discover(script, result) do
      name = Module.concat(__MODULE__, "C#{System.unique_integer([:positive])}")
      connect = {ScriptedDiscovery, :connect, [self(), result]}
      options = [script: ScriptedDiscovery.start_script(script), interval: 1, connect: connect]

      cluster = [
        name: name,
        process: Module.concat(name, Process),
        discovery: [{ScriptedDiscovery, options}]
      ]

      {start_supervised!({Tiebeam, cluster}), name}
    end

    defp connector(supervisor) do
      [pid] = for {{Connector, 0}, pid, _, _} <- Supervisor.which_children(supervisor), do: pid
      pid
    end

    test "dials skip the local node and invalid names" do
      unknown = "made_up#{System.unique_integer([:positive])}@192.0.2.1"
      discover([{:ok, [node(), "no name", :"a@192.0.2.1", unknown, 5]}], true)
      assert_receive {:connect, first}, 30_000
      assert_receive {:connect, second}, 30_000
      assert Enum.sort([first, second]) == [:"a@192.0.2.1", String.to_existing_atom(unknown)]
    end

    @tag :full
    test "known nodes are redialled while lookups fail" do
      discover([{:ok, [:"a@192.0.2.1"]}, {:error, :broken}], false)
      for _ <- 1..2, do: assert_receive({:connect, :"a@192.0.2.1"}, 60_000)
    end

    @tag :full
    test "each new connection failure is logged once" do
      reasons =
        start_supervised!({Agent, fn -> [:no_epmd, :another_cookie, :another_cookie, true] end})

      next = fn -> Agent.get_and_update(reasons, &List.pop_at(&1, 0)) end

      log =
        capture_log(fn ->
          discover([{:ok, [:"a@192.0.2.1"]}], next)
          for _ <- 1..4, do: assert_receive({:connect, :"a@192.0.2.1"}, 60_000)
        end)

      for reason <- [":no_epmd", ":another_cookie"],
          do: assert([_before, _after] = String.split(log, "retrying: #{reason}"))
    end

    @tag :full
    test "strategy errors and crashes leave the cluster running" do
      log =
        capture_log(fn ->
          faults = [
            {:error, :broken},
            :raise,
            {:ok, nil},
            {:some, [:"b@192.0.2.1" | :"c@192.0.2.1"]}
          ]

          {supervisor, name} = discover(faults ++ [{:some, ["no name", :"a@192.0.2.1"]}], false)

          connector = connector(supervisor)

          assert_receive {:connect, :"a@192.0.2.1"}, 60_000
          assert connector(supervisor) == connector
          # Nodes from other tests may also be listed.
          assert %{status: :alive} = Enum.find(Tiebeam.members(name), &(&1.node == node()))
          # The lookup is retried with backoff.
          assert_receive {:connect, :"a@192.0.2.1"}, 60_000
        end)

      assert log =~ "ScriptedDiscovery: node discovery failed, retrying: :broken"
      assert log =~ "a fault of the user's"
      assert log =~ ~r/\[info\] .*failed to connect to a@192.0.2.1/
      refute log =~ ~r/\[warning\] .*failed to connect to a@192.0.2.1/

      assert [_before, _after] =
               String.split(log, ~r/invalid node name "no name" from \S*ScriptedDiscovery/)
    end
  end
end
