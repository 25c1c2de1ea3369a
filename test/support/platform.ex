defmodule Support.Platform do
  @moduledoc """
  Emulates a hosting platform on loopback, for a recipe of `docs/deploying.md` or
  `docs/kubernetes.md`.

  Machine `n` has the address 127.0.9.`n` and its own epmd, and DNS lists the running machines.
  Each runs the application of Deploying, with the variables that the recipe's `rel/env.sh.eex`
  derives from the platform's. On Kubernetes, the manifests give a pod its variables and its kind
  of volume, and consecutive pods run on three different hosts.
  """
  import ExUnit.Callbacks
  import Support.Eventually

  alias Support.{Beam, DeployedApplication, DnsServer, HostEpmd}
  alias Support.{Manifest, Net, OsProcess, Scratch}

  @enforce_keys [:files, :dns, :epmd_port, :dir, :probe, :addresses]
  defstruct @enforce_keys

  @doc """
  Starts a platform without machines for the recipe under this heading. The files in the text
  `changes` replace those of the recipe.
  """
  def start(heading, changes \\ "") do
    platform = %__MODULE__{
      files: files(heading, changes),
      dns: start_supervised!(DnsServer),
      epmd_port: Net.free_port(),
      dir: Scratch.dir(),
      probe: {Net.free_port(), Scratch.file()},
      addresses: start_supervised!({Agent, fn -> [] end})
    }

    start_supervised!({HostEpmd, {{127, 0, 0, 1}, platform.epmd_port, %{}}})
    {ip, port} = DnsServer.address(platform.dns)
    format = ~c"{resolv_conf, \"\"}.~n{nameserver, ~w, ~w}.~n{lookup, [file]}.~n"
    File.write!(Path.join(platform.dir, "inetrc"), :io_lib.format(format, [ip, port]))
    platform
  end

  @doc "Returns the files of a recipe by name. The arguments are those of `start/2`."
  def files(heading, changes \\ "") do
    {tree, recipes} = sections("docs/deploying.md", "###")
    text = tree <> recipe(heading, recipes) <> changes

    for [_, name, content] <- Regex.scan(~r/^```\w+\n# (\S+)\n(.*?)^```/ms, text),
        into: manifests(heading),
        do: {name, content}
  end

  # The manifests that the manual names, but does not print.
  defp manifests(heading) do
    names = if heading == "Kubernetes Deployment", do: ["my-app.yaml"], else: []

    for name <- ["checkout.yaml" | names],
        into: %{},
        do: {name, File.read!("examples/recipes/kubernetes/deployments/#{name}")}
  end

  defp recipe("Kubernetes " <> _kind = heading, _recipes) do
    {_introduction, recipes} = sections("docs/kubernetes.md", "##")
    Map.fetch!(recipes, "Common steps") <> Map.fetch!(recipes, heading)
  end

  defp recipe(heading, recipes), do: Map.fetch!(recipes, heading)

  # Returns the text before the first heading of a level, and the sections by heading.
  defp sections(page, level) do
    [introduction | sections] = page |> File.read!() |> String.split("\n#{level} ")
    {introduction, Map.new(sections, &List.to_tuple(String.split(&1, "\n", parts: 2)))}
  end

  @doc """
  Starts machine `n`.

  Options: `:release` (a number), `:volume` (which persistent volume, by default `n`), `:cookie`,
  `:listed` (the machines that DNS lists instead of the running ones), and `:boots?` (if `false`,
  the application's start never returns).
  """
  def boot(platform, n, opts) do
    ip = {127, 0, 9, n}
    env = release_env(platform, n, opts)
    node = env["RELEASE_NODE"] || "my_app@#{:inet.ntoa(ip)}"
    port = Net.free_port()

    kernel = [inet_dist_use_interface: ip, inet_dist_listen_min: port, inet_dist_listen_max: port]
    args = for {key, value} <- kernel, arg <- ["-kernel", "#{key}", inspect(value)], do: arg
    args = ["-start_epmd", "false", "-pa", Application.app_dir(:logger, "ebin") | args]

    peer =
      Beam.start_peer(
        String.to_atom(node),
        [env: env, args: args] ++ Keyword.take(opts, [:cookie])
      )

    # The recipe must choose its storage itself.
    :ok = Beam.on(peer, Application, :put_env, [:tiebeam, :data_dir, nil, [persistent: true]])

    epmd = {HostEpmd, {ip, platform.epmd_port, %{Net.alive(peer.node) => port}}}
    start_supervised!(epmd, id: ip)
    machine = Map.merge(peer, %{n: n, ip: ip, os_pid: Beam.os_pid(peer)})
    machine = Map.put(machine, :query, env["DNS_CLUSTER_QUERY"])
    publish(platform, machine, &[{machine.query, ip} | &1])
    if listed = opts[:listed], do: answer(platform, machine, listed)

    :ok =
      if Keyword.get(opts, :boots?, true),
        do: call(machine, :start, [platform.files, platform.probe]),
        else: call(machine, :start_and_hang, [platform.files])

    machine
  end

  @doc "Starts `examples/checkout` on machine `n`, with the variables of `checkout.yaml`."
  def boot_rust(platform, n, opts) do
    {ip, host, port, http} = {{127, 0, 9, n}, "127.0.9.#{n}", Net.free_port(), Net.free_port()}
    manifest = platform.files["checkout.yaml"]
    env = pod_env(manifest, n)

    {dns_ip, dns_port} = DnsServer.address(platform.dns)
    server = "nameserver=#{:inet.ntoa(dns_ip)}:#{dns_port}"
    specs = String.split(env["TIEBEAM_DISCOVER"], ",")

    loopback = %{
      "BIND" => host,
      "PORT" => "#{http}",
      "ERL_EPMD_PORT" => "#{platform.epmd_port}",
      "TIEBEAM_COOKIE" => opts[:cookie] || Net.cookie(),
      "TIEBEAM_DISCOVER" =>
        Enum.map_join(specs, ",", &(&1 <> if(&1 =~ "?", do: "&", else: "?") <> server)),
      "TIEBEAM_EPMD" => "client",
      "TIEBEAM_HTTP" => "#{host}:0",
      "TIEBEAM_LISTEN" => host,
      "TIEBEAM_LISTEN_PORT" => "#{port}"
    }

    program = Path.expand("debug/examples/checkout", System.get_env("CARGO_TARGET_DIR", "target"))
    node = String.to_atom(env["TIEBEAM_NAME"])
    start_supervised!({HostEpmd, {ip, platform.epmd_port, %{Net.alive(node) => port}}}, id: ip)
    [_, service] = Regex.run(~r/name: (\S+)}\nspec:\n  clusterIP: None/, manifest)
    machine = %{n: n, ip: ip, node: node, http: http, query: "#{service}.prod.svc.cluster.local."}
    publish(platform, machine, &[{machine.query, ip} | &1])

    process =
      start_supervised!(
        {OsProcess, {program, [], label: "#{node}", env: Map.merge(env, loopback)}}
      )

    Map.merge(machine, %{process: process, os_pid: "#{OsProcess.os_pid(process)}"})
  end

  @doc "Returns the status of an HTTP request to a Rust machine, or an error."
  def get(machine, path) do
    with {:ok, socket} <- :gen_tcp.connect(machine.ip, machine.http, active: false, packet: :http) do
      :gen_tcp.send(socket, "GET #{path} HTTP/1.0\r\n\r\n")
      response = :gen_tcp.recv(socket, 0, 30_000)
      :gen_tcp.close(socket)
      with {:ok, {:http_response, _version, status, _text}} <- response, do: status
    end
  end

  # Loopback has only one IPv6 address, so `ERL_AFLAGS` is left out.
  defp release_env(platform, n, opts) do
    pod = pod_env(platform.files["my-app.yaml"], n)
    volume = volume(platform, if(persistent?(platform), do: opts[:volume] || n, else: n))

    variables =
      for(name <- ~w(FLY_PRIVATE_IP PRIVATE_IP), do: {name, "127.0.9.#{n}"}) ++
        [
          {"FLY_APP_NAME", "my-app"},
          {"FLY_IMAGE_REF", "my-app:deployment-01JQ#{opts[:release]}ZX"},
          {"FLY_REGION", Enum.at(~w(ams cdg fra), rem(n, 3))},
          {"PRIVATE_DOMAIN", "my-app.internal"}
        ]

    script = platform.files["rel/env.sh.eex"]
    {output, 0} = System.cmd("sh", ["-euc", script <> "env"], env: Enum.into(variables, pod))

    loopback = %{
      "ERL_EPMD_PORT" => "#{platform.epmd_port}",
      "ERL_INETRC" => Path.join(platform.dir, "inetrc")
    }

    for [name] <- Regex.scan(~r/^export (\w+)/m, script, capture: :all_but_first),
        name != "ERL_AFLAGS",
        into: Map.merge(pod, loopback) do
      [value] = Regex.run(~r/^#{name}=(.*)$/m, output, capture: :all_but_first)

      {name,
       if(name == "DATA_DIR" and value != ":memory:", do: Path.join(volume, value), else: value)}
    end
  end

  defp pod_env(nil, _n), do: %{}

  defp pod_env(manifest, n) do
    Manifest.env(container(workload(manifest)), %{
      "metadata.namespace" => "prod",
      "spec.nodeName" => "host-#{rem(n, 3)}",
      "status.podIP" => "127.0.9.#{n}"
    })
  end

  defp workload(manifest), do: List.last(Manifest.parse(manifest))["spec"]
  defp container(workload), do: Manifest.at(workload, ["template", "spec", "containers", 0])

  # Whether a volume outlasts its pod or machine.
  defp persistent?(%{files: %{"my-app.yaml" => manifest}}) do
    workload = workload(manifest)
    [%{"name" => name, "mountPath" => "/data"}] = container(workload)["volumeMounts"]
    Enum.any?(workload["volumeClaimTemplates"] || [], &(&1["metadata"]["name"] == name))
  end

  defp persistent?(_platform), do: true

  defp volume(platform, n), do: Path.join(platform.dir, "volume#{n}")

  @doc """
  Sends the signal to all these machines, and waits until they have exited. `:TERM` deletes a pod
  with its `emptyDir`, and `:KILL` ends only its container.
  """
  def stop(platform, machines, signal) do
    for machine <- machines, do: Beam.signal(machine.os_pid, signal)

    for machine <- machines do
      await_exit(machine)
      stop_supervised!(machine.ip)

      if signal == :TERM and not persistent?(platform),
        do: File.rm_rf!(volume(platform, machine.n))

      publish(platform, machine, &List.keydelete(&1, machine.ip, 1))
    end
  end

  defp await_exit(%{peer: peer}) do
    monitor = Process.monitor(peer)
    receive do: ({:DOWN, ^monitor, :process, _peer, _reason} -> :ok)
  end

  defp await_exit(%{process: process}), do: OsProcess.await_exit(process)

  @doc "Makes DNS answer with these machines from now on, until the next start or stop."
  def answer(platform, %{query: query}, machines) do
    records = for machine <- machines, do: {:a, machine.ip}
    DnsServer.set(platform.dns, String.trim_trailing(query, "."), records)
  end

  defp publish(_platform, %{query: nil}, _change), do: :ok

  defp publish(platform, machine, change) do
    addresses = Agent.get_and_update(platform.addresses, &{change.(&1), change.(&1)})
    records = for {query, address} <- addresses, query == machine.query, do: {:a, address}
    DnsServer.set(platform.dns, String.trim_trailing(machine.query, "."), records)
  end

  @doc "Waits until the recipes' check passes on these machines, and returns them."
  def await_ready(machines) do
    for machine <- machines, do: eventually(fn -> ready?(machine) end)
    machines
  end

  def ready?(%{http: _port} = machine), do: get(machine, "/serving") == 200
  def ready?(machine), do: call(machine, :ready?, [])

  @doc "Calls a function of `Support.DeployedApplication`."
  def call(machine, function, args), do: Beam.on(machine, DeployedApplication, function, args)
end
