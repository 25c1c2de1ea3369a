# Runs the files of docs/without_voters.md with the gateway of `examples/gateway`.
defmodule WithoutVotersTest do
  use ExUnit.Case, async: true

  alias Support.{DnsServer, Net, Scratch}
  alias Tiebeam.Plug.Health

  @moduletag :extended
  @moduletag timeout: 300_000
  @external_resource "docs/without_voters.md"

  @page File.read!("docs/without_voters.md")
  @files for [_, name, text] <- Regex.scan(~r/^```\w+\n# (\S+)\n(.*?)^```/ms, @page),
             into: %{},
             do: {name, text}
  @program Path.expand("debug/examples/gateway", System.get_env("CARGO_TARGET_DIR", "target"))
  @pod %{"POD_IP" => "127.0.0.1", "POD_NAMESPACE" => "prod"}

  # The kit's nodes load the guide's client from this VM's code path.
  setup_all do
    directory = Scratch.dir()

    for {module, code} <- Code.compile_string(@files["lib/my_app/devices.ex"]),
        do: File.write!(Path.join(directory, "#{module}.beam"), code)

    true = Code.append_path(directory)
    on_exit(fn -> Code.delete_path(directory) end)
  end

  # Defines the guide's test in this module, and imports the test kit.
  {:defmodule, _, [_name, [do: {:__block__, _, [_use | body]}]]} =
    @files["test/gateway_test.exs"]
    |> String.replace("target/debug/gateway", @program)
    |> Code.string_to_quoted!()

  Code.eval_quoted({:__block__, [], body}, [], __ENV__)

  import Tiebeam.Test

  test "the Rust code is from examples/gateway" do
    [_, function] = Regex.run(~r/^```rust.*?^(async fn .*?)^```/ms, @page)
    assert File.read!("examples/gateway/main.rs") =~ function
  end

  test "both sides find each other by DNS, and a wrong cookie gets no traffic" do
    dns = start_supervised!(DnsServer)

    for side <- ~w(gateway my-app),
        do: DnsServer.set(dns, "#{side}-nodes.prod.svc.cluster.local", [{:a, {127, 0, 0, 1}}])

    gateway = start_gateway(dns, cookie: :fleet)
    eventually(fn -> match?({200, _body}, serving(gateway)) end, within: 60_000)

    app = start_application(dns)
    probe = [Health.init(cluster: MyApp.Cluster), ["serving"]]
    eventually(fn -> match?({200, _, _}, call(app, Health, :answer, probe)) end, within: 60_000)
    assert_members(MyApp.Cluster, [app, gateway.node], on: [app], within: 60_000)

    assert call(app, MyApp.Devices, :command, ["meter", "read"]) == {:error, :offline}
    meter = connect(app, gateway.node)
    assert_registered(MyApp.Cluster, "meter", scope: :devices, on: [app], within: 60_000)
    assert call(app, MyApp.Devices, :notify, ["acme", "noon"]) == :ok
    assert :gen_tcp.recv(meter, 0, 60_000) == {:ok, "notice noon\n"}

    stranger = start_gateway(dns, cookie: :wrong, name: :"gateway_v2@127.0.0.1")
    refusal = {503, "this node cannot find or reach another member; see its log\n"}
    eventually(fn -> serving(stranger) == refusal end, within: 60_000)

    # A stop finishes the command in flight, and refuses later ones.
    command = fn -> call(app, MyApp.Devices, :command, ["meter", "read"]) end
    reading = Task.async(command)
    assert :gen_tcp.recv(meter, 0, 60_000) == {:ok, "command read\n"}
    {_, 0} = System.shell("kill -TERM #{gateway.node.os_pid}")
    eventually(fn -> refuses?(app, gateway.node) end, within: 60_000)
    assert command.() == {:error, :noproc}
    :ok = :gen_tcp.send(meter, "42 kWh\n")
    assert Task.await(reading, 60_000) == {:ok, "42 kWh"}
    assert :gen_tcp.recv(meter, 0, 60_000) == {:error, :closed}
  end

  defp start_gateway(dns, options) do
    {ip, port} = DnsServer.address(dns)
    server = "nameserver=#{:inet.ntoa(ip)}:#{port}"
    with_server = &(&1 <> if(&1 =~ "?", do: "&", else: "?") <> server)
    http = Net.free_port()

    {name, env} =
      @files["start-gateway.sh"]
      |> String.replace("exec gateway\n", "")
      |> exports()
      |> Map.update!("TIEBEAM_DISCOVER", &Enum.map_join(String.split(&1, ","), ",", with_server))
      |> Map.replace!("TIEBEAM_HTTP", "127.0.0.1:#{http}")
      |> Map.replace!("DEVICE_ADDRESS", "127.0.0.1:0")
      |> Map.pop!("TIEBEAM_NAME")

    defaults = [name: String.to_atom(name), program: @program, env: env, ready: ~r/is up/]
    %{node: start_rust_node(Keyword.merge(defaults, options)), http: http}
  end

  defp start_application(dns) do
    {ip, port} = DnsServer.address(dns)
    format = ~c"{resolv_conf, \"\"}.~n{nameserver, ~w, ~w}.~n{lookup, [file]}.~n"
    env = Map.put(@pod, "ERL_INETRC", Scratch.file(:io_lib.format(format, [ip, port])))
    name = String.to_atom(exports(@files["rel/env.sh.eex"])["RELEASE_NODE"])
    app = start_node(name: name, cookie: :fleet, env: env)

    runtime = ["runtime.exs", @files["config/runtime.exs"], [env: :prod]]
    config = call(app, Config.Reader, :eval!, runtime)
    call(app, Code, :compile_string, [@files["lib/my_app/application.ex"]])
    spec = {:application, :my_app, mod: {MyApp.Application, []}, applications: [:tiebeam]}
    :ok = call(app, :application, :load, [spec])
    :ok = call(app, Application, :put_all_env, [config])
    {:ok, _started} = call(app, Application, :ensure_all_started, [:my_app])
    app
  end

  # Returns the variables that a script exports in a pod.
  defp exports(script) do
    {output, 0} = System.cmd("sh", ["-euc", script <> "env"], env: @pod)

    for [_, name] <- Regex.scan(~r/^export (\w+)/m, script),
        [_, value] = Regex.run(~r/^#{name}=(.*)$/m, output),
        into: %{},
        do: {name, value}
  end

  defp serving(gateway) do
    {:ok, {{_, status, _}, _headers, body}} =
      :httpc.request(~c"http://127.0.0.1:#{gateway.http}/serving")

    {status, to_string(body)}
  end

  defp refuses?(app, gateway),
    do: match?({:badrpc, _}, call(app, :rpc, :call, [gateway.node, :gateway, :port, []]))
end
