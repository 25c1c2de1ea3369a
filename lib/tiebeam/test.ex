defmodule Tiebeam.Test do
  @moduledoc """
  Starts clusters of real nodes on this machine for an application's tests, which can pause and
  kill them, or cause a netsplit with `Tiebeam.Test.partition/2`.

      defmodule MyApp.ClusterTest do
        use ExUnit.Case, async: true
        import Tiebeam.Test

        test "the others take over" do
          [a, b, c] = start_cluster(3, name: MyApp.Cluster, options: [voters: :all])
          # Registers as {:via, Tiebeam.Registry, {MyApp.Cluster, "counter"}}.
          start_child(a, MyApp.Counter)
          assert_registered(MyApp.Cluster, "counter", on: [a, b, c])

          partition(a, [b, c])
          leader = assert_leader(MyApp.Cluster, on: [b, c])
          assert leader in [b.node, c.node]

          heal([a, b, c])
          kill_node(c)
          assert_members(MyApp.Cluster, [a, b], on: [a, b])
          assert call(a, MyApp.Counter, :value, []) == 0
        end
      end

  Each node is a separate OS process on the loopback interface, and stops when the test ends. The
  kit uses its own epmd and cookie, which isolates its nodes from other local nodes and from other
  test runs. Cluster tests can be `async: true`. A node without a data directory uses memory, and
  the first node needs no `join:`.

  The test VM is not a member, and need not be distributed. It controls BEAM nodes over standard
  I/O (OTP's `:peer`), even while they are partitioned. Code that runs on a node must be compiled
  to disk. Application and `test/support` modules work, but modules and anonymous functions in
  `.exs` files do not.

  All tests in one VM share the epmd and the cookie. Only discovery can connect the nodes of
  different tests: if your cluster uses it, give each `async: true` test its own `:cookie`.

  Most application tests need no second node: a single-node cluster runs in the test VM, without
  distribution.

  ## What is simulated, and what is not

  - `partition/2` sets mismatched cookies between two sides and disconnects them. Both sides
    notice immediately, as when a switch refuses connections, and cannot reconnect until `heal/1`.
    It does not simulate silent packet loss: use `pause_node/2` to test failure detection time.
    To split or heal two Rust nodes, the kit briefly connects a hidden node to them.
  - `pause_node/2` suspends the OS process (SIGSTOP). Its connections stay open but unresponsive,
    like those of a hung host or a migrating virtual machine. It resumes with its old view of the
    cluster.
  - `kill_node/1` is a crash (SIGKILL), after which the OS closes the node's connections. A power
    failure does not close them: to simulate one, pause the node first.
  - All nodes share a clock. OTP's `prevent_overlapping_partitions` is disabled unless a node's
    `:args` enable it, because it would disconnect nodes on the same side during `partition/2`.

  ## In Rust

  `tiebeam_node` has [a kit of its own](testing.md#rust-nodes), `TestCluster`, which runs several
  nodes in one test.
  """

  # ExUnit is part of Elixir, but is loaded only in tests.
  @compile {:no_warn_undefined, [ExUnit.Assertions, ExUnit.Callbacks]}

  alias Tiebeam.{Arguments, Command, Group, Leader, Registry}
  alias Tiebeam.Command.Env
  alias Tiebeam.Test.{Controller, Epmd, Node, Pause}

  @typedoc "One node, or a list of nodes."
  @type nodes :: Node.t() | [Node.t()]

  @host "127.0.0.1"

  # Starting a VM takes seconds under load.
  @start_timeout 120_000
  @call_timeout 60_000

  @default_timeout 5_000
  @poll_interval 10

  # Number of output lines kept from a Rust node, to show why it failed to start.
  @max_output_lines 100

  # How long a program whose node is running may take to report readiness, in milliseconds.
  @ready_grace 2_000

  @node_options [
    name: nil,
    prefix: "beam",
    cookie: nil,
    children: [],
    applications: [],
    config: [],
    env: %{},
    args: [],
    logger_level: :emergency
  ]

  @rust_options [
    name: nil,
    prefix: "rust",
    cookie: nil,
    join: [],
    program: nil,
    args: [],
    env: %{},
    ready: nil
  ]

  @doc """
  Starts a BEAM node that is not yet in a cluster. It stops when the test ends, or after the
  module if it was started in `setup_all`.

  Options:

  - `:name` - the node name, such as `:"a@127.0.0.1"`. Default: a unique name that starts with
    `:prefix`.
  - `:cookie` - an atom. Default: a cookie shared by all nodes that this VM starts.
  - `:applications` - applications to start in addition to `:tiebeam`. Their environment is copied
    from the test VM, because the node does not read `config/*.exs`.
  - `:config` - additional application environment, such as `[my_app: [port: 0]]`.
  - `:children` - child specifications, started in order under a separate supervisor.
    `stop_node/2` stops them gracefully.
  - `:env` - environment variables, as a map of strings.
  - `:args` - additional `erl` arguments, as strings.
  - `:logger_level` - the minimum level that the node logs to the test output. Default:
    `:emergency`.
  """
  @spec start_node(keyword) :: Node.t()
  def start_node(options \\ []) do
    options = Arguments.options!(options, @node_options)
    name = options.name || unique_name(options.prefix)
    cookie = options.cookie || cookie()
    [alive, host] = name |> Atom.to_string() |> String.split("@")

    args =
      [
        # The cookie is set below, because command-line arguments are visible to all local users.
        "-nocookie",
        "-start_epmd",
        "false",
        "-kernel",
        "prevent_overlapping_partitions",
        "false"
      ] ++
        ["-kernel", "logger_level", "#{options.logger_level}"] ++
        ["-logger", "level", "#{options.logger_level}"] ++
        Enum.flat_map(code_paths(), &["-pa", &1]) ++ options.args

    env = Env.read!(fn -> Map.new(options.env, fn {name, value} -> {name, "#{value}"} end) end)
    env = Map.put(env, "ERL_EPMD_PORT", "#{Epmd.port()}")
    args = Enum.flat_map(Env.empty(env), &["-env", &1, ""]) ++ args

    peer_options = %{
      name: to_charlist(alive),
      host: to_charlist(host),
      longnames: String.contains?(host, "."),
      connection: :standard_io,
      wait_boot: @start_timeout,
      args: Enum.map(args, &to_charlist/1),
      env: Env.encode(env)
    }

    peer =
      ExUnit.Callbacks.start_supervised!(%{
        id: make_ref(),
        start: {__MODULE__, :start_peer, [Tiebeam.Secret.seal(peer_options)]},
        restart: :temporary,
        shutdown: 10_000
      })

    true = :peer.call(peer, :erlang, :set_cookie, [name, cookie])
    os_pid = peer |> :peer.call(:os, :getpid, []) |> List.to_integer()
    node = %Node{node: name, kind: :beam, cookie: cookie, process: peer, os_pid: os_pid}

    configure(node, tiebeam: [data_dir: :memory, test_node: true])

    configure(
      node,
      for(
        application <- options.applications,
        do: {application, Application.get_all_env(application)}
      )
    )

    configure(node, options.config)

    for application <- [:tiebeam | options.applications],
        do: {:ok, _} = call(node, Application, :ensure_all_started, [application])

    :ok = call(node, __MODULE__, :start_supervisor, [])
    for child <- options.children, do: start_child(node, child)
    node
  end

  @doc false
  def start_peer(options) do
    with {:ok, peer, _node} <- :peer.start_link(options.()), do: {:ok, peer}
  end

  # Sets the environment before the application is loaded. `persistent` stops loading from
  # overwriting it.
  defp configure(node, config),
    do: call(node, Application, :put_all_env, [config, [persistent: true]])

  # Runs on the node. The supervisor is unlinked, so that it survives the call.
  @doc false
  def start_supervisor do
    {:ok, supervisor} =
      Supervisor.start_link([], strategy: :one_for_one, name: __MODULE__.Supervisor)

    Process.unlink(supervisor)
    :ok
  end

  @doc """
  Starts a Rust node, and waits until it is ready.

  The program gets its settings both as the flags of `tiebeam node` and as `TIEBEAM_*` variables,
  so one that uses `Application::from_env` needs no further options.

  Accepts `:name`, `:cookie` and `:env` as in `start_node/1`, and:

  - `:program` - the path to the `tiebeam` CLI or to your own executable. Required.
  - `:args` - additional arguments. For an executable with its own flags, a function that takes
    `%{node: node, cookie: cookie, join: nodes}` and returns all arguments. Like any node, it
    finds epmd through `ERL_EPMD_PORT`.
  - `:join` - the nodes to join, or their names.
  - `:ready` - a regular expression for the output line that signals readiness. The default
    is a line whose first word is `ready`. A program that relies on the kit's variables need not
    print one: it also counts as ready two seconds after its node has started.
  """
  @spec start_rust_node(keyword) :: Node.t()
  def start_rust_node(options) do
    options =
      options
      |> Arguments.options!(@rust_options)
      |> Arguments.check!(
        :program,
        "the path of an existing executable",
        &(is_binary(&1) and File.exists?(&1))
      )

    name = options.name || unique_name(options.prefix)
    cookie = options.cookie || cookie()
    args = rust_args(options, name, cookie)
    own_env = Env.read!(Env.seal!(options.env))

    env =
      variables(name: name, cookie: cookie, join: Enum.join(names(options.join), ","))
      |> Map.merge(cluster_defaults(name, options.join, args, own_env))
      |> Map.merge(own_env)
      |> Map.put("ERL_EPMD_PORT", "#{Epmd.port()}")

    # Whether the node has reported readiness, and its latest lines, which may no longer show
    # that.
    output = %{id: make_ref(), start: {Agent, :start_link, [fn -> {false, []} end]}}
    output = ExUnit.Callbacks.start_supervised!(output)

    record_line = fn line ->
      Agent.update(output, fn {ready?, lines} ->
        {ready? or line =~ (options.ready || ~r/^ready( |$)/),
         Enum.take([line | lines], @max_output_lines)}
      end)
    end

    command =
      ExUnit.Callbacks.start_supervised!(
        %{
          Command.child_spec(
            run: [options.program | args],
            env: env,
            grace: 5_000,
            log: record_line
          )
          | id: make_ref()
        }
        |> Map.put(:restart, :temporary)
      )

    done? = fn -> not Process.alive?(command) or Agent.get(output, &elem(&1, 0)) end

    if reports_ready?(options, args, own_env) do
      eventually(done?, within: @start_timeout)
    else
      eventually(fn -> done?.() or Epmd.registered?(name) end, within: @start_timeout)
      deadline = now() + @ready_grace
      eventually(fn -> done?.() or now() >= deadline end, within: @start_timeout)
    end

    unless Process.alive?(command) do
      lines = output |> Agent.get(&elem(&1, 1)) |> Enum.reverse() |> Enum.join("\n")
      ExUnit.Assertions.flunk("#{name} exited before it was ready:\n#{lines}")
    end

    %Node{
      node: name,
      kind: :rust,
      cookie: cookie,
      process: command,
      os_pid: Command.os_pid(command)
    }
  end

  # The CLI prints a line, and so must a program that the test configures itself.
  defp reports_ready?(options, args, env) do
    options.ready != nil or Path.basename(options.program) == "tiebeam" or
      (is_function(options.args) and args != []) or is_map_key(env, "TIEBEAM_NAME")
  end

  defp cluster_defaults(_name, _join, _args, %{"TIEBEAM_NO_CLUSTER" => _flag}), do: %{}

  # A node that would bootstrap alone, and has no source of nodes, lists itself.
  defp cluster_defaults(name, join, args, env) do
    settings = Enum.join(args ++ for({key, value} <- env, do: "#{key}=#{value}"), " ")

    first? =
      names(join) == [] and settings =~ ~r/(--expect[ =]|TIEBEAM_EXPECT=)1\b/ and
        not (settings =~ ~r/--discover|--no-vote|TIEBEAM_(DISCOVER|NO_VOTE)/)

    variables(data_dir: ":memory:", join: if(first?, do: name))
  end

  defp variables(settings) do
    for {key, value} <- settings,
        value not in [nil, ""],
        into: %{},
        do: {String.upcase("tiebeam_#{key}"), "#{value}"}
  end

  defp rust_args(%{args: args} = options, name, cookie) when is_function(args, 1),
    do: args.(%{node: name, cookie: cookie, join: names(options.join)})

  # Arguments are visible to all local users, so the cookie is only in the environment.
  defp rust_args(options, name, _cookie) do
    ["node", "--name", "#{name}", "--epmd", "client"] ++
      Enum.flat_map(names(options.join), &["--join", "#{&1}"]) ++ options.args
  end

  @doc """
  Starts a cluster, and waits until every node sees all nodes alive. The first argument is the
  number of BEAM nodes, or a list of kinds with at least one BEAM node, such as
  `[:beam, :beam, :rust]`.

  Options:

  - `:name` - the cluster name on the BEAM nodes. Required.
  - `:options` - additional options for `Tiebeam.start_link/1`. `voters: :all` makes all of these
    nodes voters. The default profile is `:fast`.
  - `:children` - child specifications, started on each BEAM node after the cluster.
  - `:program` - the executable for Rust nodes. Required if there are any.
  - `:rust_args`, `:rust_env`, `:ready` - the `:args`, `:env` and `:ready` of `start_rust_node/1`.
    If the program parses its command line, pass `rust_args: fn _node -> [] end`, because it gets
    the CLI's flags otherwise.
  - `:cookie`, `:applications`, `:config`, `:env`, `:args`, `:logger_level` - as for
    `start_node/1`. All except `:cookie` apply only to BEAM nodes.
  """
  @spec start_cluster(pos_integer | [:beam | :rust], keyword) :: [Node.t()]
  def start_cluster(kinds, options) do
    kinds = if is_integer(kinds), do: List.duplicate(:beam, kinds), else: kinds

    {cluster, node_options} =
      Keyword.split(options, [:name, :options, :children, :program, :rust_args, :rust_env, :ready])

    name = cluster[:name] || raise ArgumentError, "the option :name is required: the cluster name"

    :beam in kinds ||
      raise ArgumentError, "a cluster needs a BEAM node, to query the other nodes"

    names = for {kind, index} <- Enum.with_index(kinds, 1), do: unique_name("#{kind}#{index}")
    settings = cluster_options(cluster[:options] || [], names)
    children = [{Tiebeam, [name: name] ++ settings} | cluster[:children] || []]

    nodes =
      for {kind, node} <- Enum.zip(kinds, names) do
        case kind do
          :beam ->
            start_node([name: node, children: children] ++ node_options)

          :rust ->
            shared = rust_settings(settings)
            flags = Enum.flat_map(shared, fn {key, value} -> [flag(key), "#{value}"] end)
            args = cluster[:rust_args] || []

            start_rust_node(
              name: node,
              program: cluster[:program],
              join: settings[:join] -- [node],
              cookie: node_options[:cookie],
              args: if(is_function(args), do: args, else: flags ++ args),
              env: Enum.into(cluster[:rust_env] || [], variables(shared)),
              ready: cluster[:ready]
            )
        end
      end

    assert_members(name, nodes, on: nodes, within: @start_timeout)
    nodes
  end

  defp cluster_options(options, names) do
    options
    |> Keyword.put_new(:profile, :fast)
    |> Keyword.put_new(:join, names)
    |> Keyword.replace_lazy(:join, &names/1)
    |> Keyword.replace_lazy(:voters, &if(&1 == :all, do: names, else: names(&1)))
  end

  defp flag(key), do: String.replace("--#{key}", "_", "-")

  defp rust_settings(settings) do
    [
      profile: settings[:profile],
      cluster_id: settings[:cluster_id],
      expect: settings[:expect] && inspect(settings[:expect]),
      voters: Enum.join(settings[:voters] || [], ",")
    ]
    |> Enum.reject(fn {_key, value} -> value in [nil, ""] end)
  end

  @doc "Starts a child on a BEAM node, after its other children, and returns the pid."
  @spec start_child(Node.t(), Supervisor.child_spec() | {module, term} | module) :: pid
  def start_child(node, child) do
    case call(node, Supervisor, :start_child, [
           __MODULE__.Supervisor,
           Supervisor.child_spec(child, [])
         ]) do
      {:ok, pid} ->
        pid

      {:error, reason} ->
        ExUnit.Assertions.flunk(
          "failed to start #{inspect(child)} on #{node.node}: #{inspect(reason)}"
        )
    end
  end

  @doc """
  Calls a function on a BEAM node, even if it is partitioned. Remote exceptions are re-raised in
  the caller. Exits after `timeout`, which may also be given as the option `:timeout`.
  """
  @spec call(Node.t(), module, atom, [term], timeout | keyword) :: term
  def call(node, module, function, args, timeout \\ @call_timeout)

  def call(%Node{kind: :beam, process: peer}, module, function, args, timeout) do
    %{timeout: timeout} = Arguments.call_options!(timeout, timeout: @call_timeout)
    :peer.call(peer, module, function, args, timeout)
  end

  def call(%Node{kind: :rust, node: node}, _module, _function, _args, _timeout),
    do:
      raise(
        ArgumentError,
        "cannot run a function on #{node}: it is a Rust node; call it from a BEAM node"
      )

  @doc """
  Creates a netsplit between two sides until `heal/1`: see [what is
  simulated](#module-what-is-simulated-and-what-is-not). Returns once all connections between them
  are closed.
  """
  @spec partition(nodes, nodes) :: :ok
  def partition(side, other) do
    pairs = for a <- List.wrap(side), b <- List.wrap(other), do: {a, b}

    control(pairs, fn links, call ->
      # Change all cookies before closing any connection, or the nodes would reconnect immediately.
      for {from, to} <- links,
          do: call.(from, :erlang, :set_cookie, [to.node, :"cut off by #{from.node}"])

      for {from, to} <- links, do: call.(from, :erlang, :disconnect_node, [to.node])
      cut? = fn {from, to} -> to.node not in call.(from, :erlang, :nodes, [:connected]) end
      eventually(fn -> Enum.all?(links, cut?) end, within: @call_timeout)
    end)
  end

  @doc "Heals a netsplit between these nodes. Returns once they have reconnected."
  @spec heal([Node.t()]) :: :ok
  def heal(nodes) do
    pairs = for a <- nodes, b <- nodes, a.node < b.node, do: {a, b}

    control(pairs, fn links, call ->
      links = Enum.filter(links, &restore_cookie(&1, call))
      connect = fn {from, to} -> call.(from, :net_kernel, :connect_node, [to.node]) == true end
      eventually(fn -> Enum.all?(links, connect) end, within: @call_timeout)
    end)
  end

  defp restore_cookie({from, to}, call) do
    call.(from, :erlang, :set_cookie, [to.node, to.cookie])
  catch
    # A Rust node that refuses the call has not been split from another either.
    _kind, _reason when from.kind == :rust -> false
  end

  # Runs `fun` with the directed pairs whose first node enforces the split, and a function that
  # calls it. Between a BEAM node and a Rust node, the BEAM node suffices.
  defp control(pairs, fun) do
    links =
      for {a, b} <- pairs,
          {from, to} <- [{a, b}, {b, a}],
          from.kind == :beam or to.kind == :rust,
          do: {from, to}

    Controller.run(for({%{kind: :rust} = node, _to} <- links, do: node), fn call_rust ->
      fun.(links, fn
        %{kind: :beam} = node, module, function, args -> call(node, module, function, args)
        node, module, function, args -> call_rust.(node, module, function, args)
      end)
    end)

    :ok
  end

  defp connected(node), do: call(node, :erlang, :nodes, [:connected])

  @doc """
  Kills a node's OS process, simulating a crash. Returns once it has exited, so that its name can
  be reused.
  """
  @spec kill_node(Node.t()) :: :ok
  def kill_node(%Node{kind: :rust, process: command} = node) do
    # A running command would report its program's exit as a crash.
    :ok = :sys.suspend(command, @call_timeout)
    Pause.signal(node.os_pid, :KILL)
    GenServer.stop(command, :normal, @call_timeout)
  end

  def kill_node(%Node{process: process} = node) do
    monitor = Process.monitor(process)
    Pause.signal(node.os_pid, :KILL)

    receive do
      {:DOWN, ^monitor, :process, ^process, _reason} -> :ok
    after
      @call_timeout ->
        ExUnit.Assertions.flunk("#{node.node} is still running after it was killed")
    end
  end

  @doc """
  Stops a node gracefully, so that it leaves the cluster: first its children in reverse order,
  then its applications, and finally its OS process. A Rust node gets SIGTERM.

  Waits until the node has exited. If that takes longer than `:within` milliseconds (default:
  #{@call_timeout}), kills the node and fails the test.
  """
  @spec stop_node(Node.t(), keyword) :: :ok
  def stop_node(%Node{} = node, options \\ []) do
    %{within: timeout} = Arguments.options!(options, within: @call_timeout)

    with :killed <- stop_or_kill(node, timeout) do
      ExUnit.Assertions.flunk(
        "#{node.node} did not stop within #{timeout} ms, and was killed; " <>
          "pass a longer :within if its shutdown needs more time"
      )
    end
  end

  defp stop_or_kill(%Node{kind: :rust, process: command}, timeout),
    do: Command.stop(command, timeout)

  defp stop_or_kill(%Node{kind: :beam, process: peer} = node, timeout) do
    monitor = Process.monitor(peer)
    spawn(fn -> shut_down(peer) end)

    receive do
      {:DOWN, ^monitor, :process, ^peer, _reason} -> :ok
    after
      timeout ->
        Process.demonitor(monitor, [:flush])
        kill_node(node)
        :killed
    end
  end

  # Calls nothing of Tiebeam, because a test of an upgrade runs another version on the node.
  defp shut_down(peer) do
    :peer.call(peer, Supervisor, :stop, [__MODULE__.Supervisor, :normal, :infinity], :infinity)
  catch
    # The supervisor or the node has already exited.
    :exit, _reason -> :ok
  after
    :peer.cast(peer, :init, :stop, [])
  end

  @doc """
  Suspends a node's OS process until `resume_node/1` or the end of the test. Given a duration in
  milliseconds, blocks for that long and then resumes the node. A paused node is unresponsive.
  """
  @spec pause_node(Node.t(), milliseconds :: non_neg_integer | :infinity) :: :ok
  def pause_node(%Node{os_pid: os_pid} = node, milliseconds \\ :infinity) do
    ExUnit.Callbacks.start_supervised!({Pause, os_pid})

    if milliseconds != :infinity do
      Process.sleep(milliseconds)
      resume_node(node)
    end

    :ok
  end

  @doc "Resumes a paused node."
  @spec resume_node(Node.t()) :: :ok
  def resume_node(%Node{os_pid: os_pid}), do: ExUnit.Callbacks.stop_supervised!({Pause, os_pid})

  @doc """
  Waits until a name is registered, and returns its process.

  Options:

  - `:within` - the timeout in milliseconds. Default: #{@default_timeout}.
  - `:scope` - as in `Tiebeam.Registry`.
  - `:on` - the nodes that must all resolve the name to the same process. A Rust node is queried
    through a BEAM node in this list. Default: this VM.

      iex> :ok = Tiebeam.Registry.register(MyApp.Cluster, "asserted", self())
      iex> Tiebeam.Test.assert_registered(MyApp.Cluster, "asserted", within: 1_000) == self()
      true
  """
  @spec assert_registered(Tiebeam.name(), Registry.name(), keyword) :: pid
  def assert_registered(cluster, name, options \\ []) do
    {options, scope} = with_scope(options)

    await_agreement(
      options,
      whereis_query(cluster, name, scope),
      "on the holder of the name #{inspect(name)}",
      fn
        [pid] when is_pid(pid) -> {:ok, pid}
        _ -> :wait
      end
    )
  end

  @doc "Waits until a name is not registered. Accepts the options of `assert_registered/3`."
  @spec refute_registered(Tiebeam.name(), Registry.name(), keyword) :: nil
  def refute_registered(cluster, name, options \\ []) do
    {options, scope} = with_scope(options)

    await_agreement(
      options,
      whereis_query(cluster, name, scope),
      "that the name #{inspect(name)} is not registered",
      fn
        [nil] -> {:ok, nil}
        _ -> :wait
      end
    )
  end

  defp whereis_query(cluster, name, scope) do
    %{
      beam: {Registry, :whereis, [cluster, name, scope]},
      rust: {:whereis, scope[:scope] || :default, name},
      normalize: & &1
    }
  end

  @doc """
  Waits until a group has `count` members, and returns them sorted. Accepts the options of
  `assert_registered/3`.
  """
  @spec assert_group(Tiebeam.name(), Registry.name(), count :: non_neg_integer, keyword) :: [pid]
  def assert_group(cluster, group, count, options \\ []) do
    {options, scope} = with_scope(options)

    await_agreement(
      options,
      %{
        beam: {Group, :members, [cluster, group, scope]},
        rust: {:members, scope[:scope] || :default, group},
        normalize: &Enum.sort/1
      },
      "on #{count} members of #{inspect(group)}",
      fn
        [members] when length(members) == count -> {:ok, members}
        _ -> :wait
      end
    )
  end

  @doc """
  Waits until the alive members are exactly these nodes or node names.

  Accepts `:within` and `:on`, as in `assert_registered/3`.
  """
  @spec assert_members(Tiebeam.name(), [Node.t() | node], keyword) :: :ok
  def assert_members(cluster, nodes, options \\ []) do
    names = names(nodes)

    await_agreement(
      options,
      %{beam: {Tiebeam, :members, [cluster]}, rust: :members, normalize: &alive/1},
      "that #{inspect(names)} are alive",
      fn
        [^names] -> {:ok, :ok}
        _ -> :wait
      end
    )
  end

  defp alive(members), do: Enum.sort(for(%{status: :alive, node: node} <- members, do: node))

  @doc """
  Waits until a leader is elected, and returns its node name.

  Accepts `:within` and `:on`, as in `assert_registered/3`. The nodes in `:on` must agree on a
  leader among them, so include the Rust nodes that may lead.
  """
  @spec assert_leader(Tiebeam.name(), keyword) :: node
  def assert_leader(cluster, options \\ []) do
    candidates = if options[:on], do: names(options[:on]), else: [node()]

    await_agreement(
      options,
      %{beam: {Leader, :leader, [cluster]}, rust: :leader, normalize: & &1},
      "on a leader among #{inspect(candidates)}",
      fn
        [{:ok, leader, _term}] -> if leader in candidates, do: {:ok, leader}, else: :wait
        _ -> :wait
      end
    )
  end

  @doc """
  Waits until `fun` returns neither `nil` nor `false`, and returns that value. Fails after
  `:within` milliseconds (default #{@default_timeout}).

      iex> Tiebeam.Test.eventually(fn -> 42 end, within: 1_000)
      42
  """
  @spec eventually((-> result), keyword) :: result when result: term
  def eventually(fun, options \\ []) when is_function(fun, 0) do
    timeout = Keyword.get(options, :within, @default_timeout)

    await(fun, now() + timeout, fn ->
      "condition not true within #{timeout} ms: #{inspect(fun)}"
    end)
  end

  defp await(fun, deadline, message) do
    cond do
      value = fun.() ->
        value

      now() >= deadline ->
        ExUnit.Assertions.flunk(message.())

      true ->
        Process.sleep(@poll_interval)
        await(fun, deadline, message)
    end
  end

  defp with_scope(options) do
    {scope, options} = Keyword.split(options, [:scope])
    {options, scope}
  end

  # A query has the function for a BEAM node, the request for a Rust node's cluster server, and a
  # function that makes their results comparable.
  defp await_agreement(options, query, description, accept) do
    options = Arguments.options!(options, within: @default_timeout, on: nil)
    nodes = options.on && List.wrap(options.on)

    {:ok, result} =
      await(
        fn ->
          with :wait <-
                 nodes |> query_all(query) |> Keyword.values() |> Enum.uniq() |> accept.(),
               do: nil
        end,
        now() + options.within,
        fn ->
          "nodes did not agree within #{options.within} ms #{description}: " <>
            inspect(query_all(nodes, query), pretty: true)
        end
      )

    result
  end

  defp query_all(nil, %{beam: {module, function, args}} = query),
    do: [{node(), query.normalize.(apply(module, function, args))}]

  defp query_all(nodes, query),
    do: for(node <- nodes, do: {node.node, query(node, nodes, query)})

  defp query(%{kind: :beam} = node, _nodes, %{beam: {module, function, args}} = query),
    do: query.normalize.(call(node, module, function, args))

  defp query(%{kind: :rust, node: node}, nodes, query) do
    case call(proxy(node, nodes), GenServer, :call, [{:tiebeam, node}, query.rust]) do
      {:error, _reason} = error -> error
      reply -> query.normalize.(reply)
    end
  catch
    :exit, reason -> {:no_answer, reason}
  end

  # Returns the BEAM node through which a Rust node is queried. A partition may cut off some.
  defp proxy(rust, nodes) do
    case Enum.filter(nodes, &(&1.kind == :beam)) do
      [] -> raise ArgumentError, "#{rust} is a Rust node: add a BEAM node to :on to query it"
      [first | _] = beams -> Enum.find(beams, first, &(rust in connected(&1)))
    end
  end

  defp names(nodes) do
    case Arguments.nodes(for node <- List.wrap(nodes), do: with(%{node: name} <- node, do: name)) do
      {:ok, names} -> Enum.sort(names)
      :error -> raise ArgumentError, "expected nodes or node names, got: #{inspect(nodes)}"
    end
  end

  # This VM's code paths, except for OTP's, which every VM has.
  defp code_paths do
    otp = to_string(:code.lib_dir())

    for path <- :code.get_path(),
        path = to_string(path),
        path != ".",
        not String.starts_with?(path, otp),
        do: Path.expand(path)
  end

  defp unique_name(prefix), do: :"#{prefix}_#{System.unique_integer([:positive])}@#{@host}"

  defp cookie, do: :"tiebeam_test_#{System.pid()}"

  defp now, do: System.monotonic_time(:millisecond)
end
