defmodule Tiebeam.Discovery.ResolverTest do
  # One table of DNS situations, for both languages.
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.{Beam, DnsServer, Net, RustMember, RustPeer, Scratch}
  alias Tiebeam.Discovery.{DNS, Kubernetes, SRV}

  @records [a: {10, 0, 0, 5}, srv: {0, 0, 4369, ~c"web_1.shop_net"}]
  @other [a: {10, 0, 0, 6}, srv: {0, 0, 4369, ~c"other"}]

  # Creates the interface of a link-local server.
  @link """
  ip link add lan type veth peer name other
  ip address add fe80::53/64 dev lan nodad
  ip link set other up
  ip link set lan up
  """

  # The options of a name server. Nothing listens at a `:closed` one.
  knows = [zone: %{"app.internal" => @records}]
  denies = []
  gone = [link_local: true, interface: "absent"]
  [silent, broken, refuses] = for fault <- [:silent, :broken, :refused], do: [default: fault]
  in_domain = [zone: %{"app.shop_net" => @records}]
  pod = "search a b c shop_net\noptions ndots:5 timeout:1"
  hosts = "10.0.0.5 app.internal"
  alone = "10.0.0.7 app.internal app\n127.0.1.1 app.internal"
  # The same records many times, which some servers do not truncate.
  many = &[zone: %{"app.internal" => Enum.concat(List.duplicate(@records, &1))}]
  long = &([only: :udp, max_datagram: 65_535] ++ many.(&1))
  malformed = "search a..b -- a,b büro #{String.duplicate("x", 64)} shop_net"
  own = to_string(elem(:inet.gethostname(), 1))

  # A row with `:conf` or `:hosts` is about those files. The default `:name` is "app.internal".
  # `:within` limits the time of the lookups, in milliseconds.
  @table [
    {"an underscore", {:ok, :found},
     name: "tasks.shop_web", servers: [[zone: %{"tasks.shop_web" => @records}]]},
    {"no such name", {:ok, :none}, servers: [denies]},
    {"the first server denies the name", {:ok, :none}, servers: [denies, knows]},
    {"a fallback denies the name sooner", {:ok, :found},
     servers: [[delay: 300] ++ knows, denies]},
    {"a fallback has other records sooner", {:ok, :found},
     servers: [[delay: 100] ++ knows, [default: @other]]},
    {"the first server is silent", {:ok, :found}, servers: [silent, knows]},
    {"the first server is closed", {:ok, :found}, servers: [:closed, knows]},
    {"the first server fails", {:ok, :found}, servers: [broken, knows]},
    {"the first server refuses", {:ok, :found}, servers: [refuses, knows]},
    {"only the third server works", {:ok, :found}, servers: [silent, refuses, knows]},
    {"all servers fail", :error, servers: [broken, refuses]},
    {"a datagram above 512 bytes", {:ok, :found}, servers: [long.(35)]},
    {"a datagram above 4,096 bytes", {:ok, :found}, servers: [long.(300)]},
    {"a server cuts an answer without EDNS, and does not flag it", {:ok, :both},
     servers: [[limit: 1, zone: %{"app.internal" => @records ++ @other}]]},
    {"the EDNS query for a cut answer is lost", {:ok, :both},
     servers: [[limit: 1, edns: :silent, zone: %{"app.internal" => @records ++ @other}]]},
    {"the EDNS query for a cut answer fails", {:ok, :both},
     servers: [[limit: 1, edns: 2, zone: %{"app.internal" => @records ++ @other}]]},
    {"a cut answer is too long for EDNS", {:ok, :both},
     servers: [
       [limit: 1, zone: %{"app.internal" => Enum.concat(List.duplicate(@records, 99)) ++ @other}]
     ]},
    {"only EDNS avoids TCP, which is closed", {:ok, :found},
     servers: [[only: :udp] ++ many.(32)]},
    {"EDNS is a format error", {:ok, :found}, servers: [[edns: 1] ++ knows, denies]},
    {"EDNS is denied", {:ok, :found}, servers: [[edns: 3] ++ knows]},
    {"EDNS is not implemented, and the answer is long", {:ok, :found},
     servers: [[edns: 4] ++ many.(35)]},
    {"EDNS is garbled", {:ok, :found}, servers: [[edns: :garbled, only: :udp] ++ knows]},
    {"EDNS is dropped", {:ok, :found}, servers: [[edns: :silent] ++ knows, denies]},
    {"only TCP works", {:ok, :found}, conf: "options use-vc", servers: [[only: :tcp] ++ knows]},
    {"a link-local server", {:ok, :found}, conf: "", servers: [[link_local: true] ++ knows]},
    {"a link-local server over TCP", {:ok, :found},
     conf: "options use-vc", servers: [:closed, [link_local: true, only: :tcp] ++ knows]},
    {"the first server's interface is gone", {:ok, :found}, conf: "", servers: [gone, knows]},
    {"the first server's interface is gone, over TCP", {:ok, :found},
     conf: "options use-vc", servers: [gone, knows]},
    {"malformed search domains", {:ok, :found},
     name: "app", conf: malformed, servers: [in_domain]},
    {"search domains", {:ok, :found}, name: "app", conf: pod, servers: [in_domain]},
    {"search domains behind a silent server", {:ok, :found},
     name: "app", conf: pod, servers: [silent, in_domain]},
    {"search domains wait once for a silent server", {:ok, :found},
     name: "app", conf: "search a b c d e shop_net", servers: [silent, in_domain], within: 15_000},
    {"a server that is silent for one domain stays first", {:ok, :found},
     name: "app",
     conf: pod,
     servers: [[zone: %{"app.a" => :silent, "app.shop_net" => @records}], denies]},
    {"search domains behind a closed server", {:ok, :found},
     name: "app", conf: "search a b c shop_net", servers: [:closed, in_domain]},
    {"a search domain fails", {:some, :found},
     name: "app", conf: pod, servers: [[default: :broken] ++ in_domain]},
    {"resolv.conf names no server", {:ok, :found},
     name: "app", conf: pod, servers: [[unlisted: true] ++ in_domain]},
    {"only the hosts file has the name", {:ok, :found}, hosts: hosts, servers: [denies]},
    {"the hosts file hides no failure", :error, hosts: hosts, servers: [broken]},
    {"the hosts file lists only this machine", {:ok, :none}, hosts: alone, servers: [denies]},
    {"the hosts file lists only this machine while DNS fails", :error,
     hosts: alone, servers: [broken]},
    {"the hosts file hides no record", {:ok, :found},
     hosts: "10.0.0.6 app.internal", servers: [knows]},
    {"the machine's own name lists no peers", {:ok, :none},
     name: own, hosts: "10.0.0.5 #{own}", servers: [denies]}
  ]

  describe "given servers" do
    @describetag :extended

    for {situation, expected, row} <- @table, !row[:conf], !row[:hosts] do
      test situation do
        row = unquote(Macro.escape(row))
        servers = Enum.map(row[:servers], &start_server/1)
        rust = RustMember.start(Net.name("rust"), args: ["--fixture", "--no-cluster", "--hidden"])
        check(&apply/3, rust.node, servers, row, unquote(expected))
      end
    end
  end

  describe "the system's servers" do
    @describetag :full

    for {situation, expected, row} <- @table do
      test situation do
        row = unquote(Macro.escape(row))
        {peer, rust} = start_machine(row, "127.0.0.1")
        check(&Beam.on(peer, &1, &2, &3), rust, nil, row, unquote(expected))
      end
    end

    test "node names resolve through DNS and the hosts file" do
      zone = %{"web_1.shop_net" => [a: {127, 0, 0, 1}]}

      for row <- [
            [servers: [[default: :refused], [zone: zone]]],
            [servers: [[]], hosts: "127.0.0.1 web_1.shop_net"]
          ] do
        {peer, rust} = start_machine(row, "web_1.shop_net")
        assert Beam.on(peer, Node, :ping, [rust]) == :pong
        ping = ["ping", "#{rust}", "--cookie", Net.cookie(), "--timeout", "60"]
        assert {_pong, 0} = Beam.on(peer, System, :cmd, [RustPeer.program(), ping])
      end
    end
  end

  defp start_server(:closed), do: {{127, 0, 0, 1}, Net.free_port()}

  defp start_server(options),
    do: DnsServer.address(start_supervised!({DnsServer, options}, id: make_ref()))

  # Starts the servers and a node of each language, in namespaces with their own files in /etc.
  defp start_machine(row, host) do
    servers = Enum.with_index(row[:servers], &{&1, {127, 0, 0, &2 + 1}})

    listed =
      for {options, ip} <- servers,
          options == :closed or !options[:unlisted],
          do: "nameserver #{address(options, ip)}\n"

    conf = Scratch.file("#{listed}#{row[:conf]}\n")
    hosts = Scratch.file("127.0.0.1 localhost\n#{row[:hosts]}\n")

    log = Scratch.file()
    node = "--name rust@#{host} --cookie #{Net.cookie()} --fixture --no-cluster"

    # The Rust node ends with the VM, which is the first process of their namespace.
    script = """
    set -e
    ip link set lo up
    ip address add 10.0.0.7/32 dev lo
    #{if Enum.any?(row[:servers], &link_local?/1), do: @link}
    mount --bind "#{conf}" /etc/resolv.conf
    mount --bind "#{hosts}" /etc/hosts
    "#{RustPeer.program()}" node #{node} > "#{log}" 2>&1 &
    exec "$@"
    """

    unshare = ~w(unshare --map-root-user --net --mount --pid --fork --kill-child)
    peer = Beam.start_peer(nil, wrapper: unshare ++ ["sh", "-c", script, "machine"])

    for {options, ip} <- servers, options != :closed do
      # A socket that is bound to a link-local address needs its interface.
      ip = if link_local?(options), do: {0, 0, 0, 0, 0, 0, 0, 0}, else: ip
      spec = Supervisor.child_spec({DnsServer, [ip: ip, port: 53] ++ options}, id: ip)
      {:ok, _server} = Beam.start_child(peer, spec)
    end

    eventually(fn -> assert File.read!(log) =~ "ready rust@" end)
    {:ok, _net_kernel} = Beam.on(peer, Node, :start, [:"beam@127.0.0.1"])
    {peer, :"rust@#{host}"}
  end

  defp address(options, ip) do
    if link_local?(options), do: "fe80::53%#{options[:interface] || "lan"}", else: :inet.ntoa(ip)
  end

  defp link_local?(options), do: options != :closed and options[:link_local] == true

  # Looks the name up with each strategy in each language. `run` applies a function.
  defp check(run, rust, servers, row, expected) do
    name = row[:name] || "app.internal"
    addresses = for {ip, port} <- servers || [], do: "#{:inet.ntoa(ip)}:#{port}"
    options = [basename: "x", nameservers: servers]

    strategies = [
      {:dns, DNS, [query: name], "x@10.0.0.5"},
      {:k8s, Kubernetes, [service: name], "x@10.0.0.5"},
      {:srv, SRV, [query: name], "x@web_1.shop_net"}
    ]

    # A hosts file has no SRV records.
    lookups =
      for {kind, module, query, node} <- strategies,
          kind != :srv or !row[:hosts],
          {language, call} <- [
            beam: [module, :find, [module.init(query ++ options)]],
            rust: [:erpc, :call, [rust, :fixture, :resolve, [kind, name, addresses]]]
          ],
          do: {{language, kind}, node, Task.async(fn -> apply(run, call) end)}

    for {lookup, node, task} <- lookups do
      result = Task.await(task, row[:within] || :infinity)
      assert {lookup, outcome(elem(result, 0), elem(result, 1), node)} == {lookup, expected}
    end
  end

  defp outcome(:error, _reason, _node), do: :error
  defp outcome(status, [], _node), do: {status, :none}

  defp outcome(status, nodes, node) do
    case Enum.split_with(Enum.uniq(nodes), &(&1 == node)) do
      {[_node], []} -> {status, :found}
      {[_node], [other]} when other in ["x@10.0.0.6", "x@other"] -> {status, :both}
      _unexpected -> {status, nodes}
    end
  end
end
