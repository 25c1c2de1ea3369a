defmodule Tiebeam.Test do
  @moduledoc """
  Starts clusters of real nodes on this machine, for the tests of an application. Tests can part, freeze and kill the nodes.

      defmodule MyApp.ClusterTest do
        use ExUnit.Case, async: true
        import Tiebeam.Test

        test "the others take over" do
          [a, b, c] = start_cluster(3, name: MyApp.Cluster, options: [voters: :all])
          start_child(a, MyApp.Counter)     # has the name {:via, Tiebeam.Registry, {MyApp.Cluster, "counter"}}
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

  Each node is a program of its own on the loopback interface. The kit has its own epmd and cookie, so the nodes meet neither other nodes
  of the machine nor those of another test run, and tests with clusters may be `async: true`. The nodes end with the test. The VM of the
  tests takes no part, and needs no distribution: it controls a BEAM node over the node's standard input and output (OTP's `:peer`), even
  while the node is cut off. The code that a node runs must be compiled to files: modules of the application and of `test/support`, but no
  modules in an `.exs` file, and no anonymous functions from such a file.

  The nodes of all tests in one VM have the same epmd and the same cookie. Only a discovery could join the nodes of different tests: if your
  cluster has one, give each `async: true` test a `:cookie` of its own.

  Most tests of an application need no second node: a cluster of one node runs without distribution, in the VM of the tests.

  ## What is simulated, and what is not

  - `partition/2` gives the nodes of two sides different cookies for each other and disconnects them. Both sides notice that at once, as
    when a switch refuses connections, and new connections are refused until `heal/1`. It does not simulate a silent loss, where packets
    disappear: use `pause_node/2` to test the time until that is noticed. Two Rust nodes cannot be parted, because only BEAM nodes can be
    told to disconnect: put a BEAM node on one of the two sides.
  - `pause_node/2` stops the program (SIGSTOP). Its connections stay open, and it does not answer, like a machine that hangs, or a virtual
    machine that migrates. When it continues, it still has its old view of the cluster.
  - `kill_node/1` is a crash (SIGKILL): the operating system closes the node's connections. A machine that loses its power does not close
    them: pause the node first to simulate that.
  - All nodes have the same clock. OTP's `prevent_overlapping_partitions` is off unless the `:args` of a node say otherwise, because it
    would disconnect nodes of the same side during `partition/2`.

  ## In Rust

  Several `Node`s run in one process, so a test starts the nodes that it needs with `Node::start`, and ends them with `Node::stop`. No kit
  is needed.
  """

  # ExUnit is part of Elixir, but is loaded only in tests.
  @compile {:no_warn_undefined, [ExUnit.Assertions, ExUnit.Callbacks]}

  alias Tiebeam.{Arguments, Command, Group, Leader, Registry}
  alias Tiebeam.Test.{Epmd, Node, Pause}

  @typedoc "One node, or a list of nodes."
  @type nodes :: Node.t() | [Node.t()]

  @host "127.0.0.1"

  # Starting a VM takes seconds on a busy machine.
  @start_timeout 120_000
  @call_timeout 60_000

  # The default time for assertions, and the pause between two checks, in milliseconds.
  @within 5_000
  @pause 10

  # The number of output lines of a Rust node that are kept, to show why it did not start.
  @kept_lines 100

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
  Starts a BEAM node that is in no cluster yet. It ends with the test, or with the module if it was started in `setup_all`.

  Options:

  - `:name` - the node's name, such as `:"a@127.0.0.1"`. Default: a unique name that begins with `:prefix`.
  - `:cookie` - an atom. Default: the same cookie for all nodes that this VM starts.
  - `:applications` - applications to start, in addition to `:tiebeam`. Each gets its environment from the VM of the tests, because a node
    reads no `config/*.exs`.
  - `:config` - further application environment, such as `[my_app: [port: 0]]`.
  - `:children` - child specifications. The children are started in this order under a separate supervisor, and `stop_node/1` stops them
    in an orderly way.
  - `:env` - environment variables, a map of strings; `:args` - further arguments of `erl`, strings.
  - `:logger_level` - the level of messages that the node writes to the output of the tests. Default: `:emergency`.
  """
  @spec start_node(keyword) :: Node.t()
  def start_node(options \\ []) do
    options = Arguments.options!(options, @node_options)
    name = options.name || unique_name(options.prefix)
    cookie = options.cookie || cookie()
    [alive, host] = name |> Atom.to_string() |> String.split("@")

    args =
      [
        # The cookie is set below, because all users of the machine can see a program's arguments.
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

    env = Map.put(options.env, "ERL_EPMD_PORT", "#{Epmd.port()}")

    peer_options = %{
      name: to_charlist(alive),
      host: to_charlist(host),
      longnames: String.contains?(host, "."),
      connection: :standard_io,
      wait_boot: @start_timeout,
      args: Enum.map(args, &to_charlist/1),
      env: for({key, value} <- env, do: {to_charlist(key), to_charlist(value)})
    }

    peer =
      ExUnit.Callbacks.start_supervised!(%{
        id: make_ref(),
        start: {__MODULE__, :start_peer, [peer_options]},
        restart: :temporary,
        shutdown: 10_000
      })

    true = :peer.call(peer, :erlang, :set_cookie, [name, cookie])
    os_pid = peer |> :peer.call(:os, :getpid, []) |> List.to_integer()
    node = %Node{node: name, kind: :beam, cookie: cookie, process: peer, os_pid: os_pid}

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
    with {:ok, peer, _node} <- :peer.start_link(options), do: {:ok, peer}
  end

  # Sets the environment before an application is loaded. `persistent` keeps it when that happens.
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
  Starts a Rust node, and waits until it is ready. The options `:name`, `:cookie` and `:env` are those of `start_node/1`. Further options:

  - `:program` - the path of the program `tiebeam`, or of your own program. Required.
  - `:args` - further arguments. For your own program, a function of `%{node: node, cookie: cookie, join: nodes}` that returns all
    arguments. The program finds its epmd through the variable `ERL_EPMD_PORT`, like every node.
  - `:join` - the nodes to join, or their names.
  - `:ready` - a regular expression for the output line that says that the node is ready. Default: that of `tiebeam node`.
  """
  @spec start_rust_node(keyword) :: Node.t()
  def start_rust_node(options) do
    options =
      options
      |> Arguments.options!(@rust_options)
      |> Arguments.check!(
        :program,
        "the path of a program that is there",
        &(is_binary(&1) and File.exists?(&1))
      )

    name = options.name || unique_name(options.prefix)
    cookie = options.cookie || cookie()
    env = Map.merge(%{"TIEBEAM_COOKIE" => "#{cookie}"}, options.env)
    env = Map.put(env, "ERL_EPMD_PORT", "#{Epmd.port()}")
    # Whether the node was ready, and its last lines, which may be later ones.
    output = %{id: make_ref(), start: {Agent, :start_link, [fn -> {false, []} end]}}
    output = ExUnit.Callbacks.start_supervised!(output)

    note = fn line ->
      Agent.update(output, fn {ready?, lines} ->
        {ready? or line =~ (options.ready || ~r/^ready /), Enum.take([line | lines], @kept_lines)}
      end)
    end

    command =
      ExUnit.Callbacks.start_supervised!(
        %{
          Command.child_spec(
            run: [options.program | rust_args(options, name, cookie)],
            env: env,
            grace: 5_000,
            log: note
          )
          | id: make_ref()
        }
        |> Map.put(:restart, :temporary)
      )

    eventually(fn -> not Process.alive?(command) or Agent.get(output, &elem(&1, 0)) end,
      within: @start_timeout
    )

    unless Process.alive?(command) do
      lines = output |> Agent.get(&elem(&1, 1)) |> Enum.reverse() |> Enum.join("\n")
      ExUnit.Assertions.flunk("#{name} ended before it was ready:\n#{lines}")
    end

    %Node{
      node: name,
      kind: :rust,
      cookie: cookie,
      process: command,
      os_pid: Command.os_pid(command)
    }
  end

  defp rust_args(%{args: args} = options, name, cookie) when is_function(args, 1),
    do: args.(%{node: name, cookie: cookie, join: names(options.join)})

  defp rust_args(options, name, cookie) do
    ["node", "--name", "#{name}", "--epmd", "client"] ++
      cookie_args(options, cookie) ++
      Enum.flat_map(names(options.join), &["--join", "#{&1}"]) ++ options.args
  end

  # The program of the first release reads no variables. All users of the machine can see arguments, so the cookie is in a file.
  defp cookie_args(%{args: args, env: env}, cookie) do
    if is_map_key(env, "TIEBEAM_COOKIE") or Enum.any?(args, &String.starts_with?(&1, "--cookie")) do
      []
    else
      path =
        Path.join(System.tmp_dir!(), "tiebeam_#{Base.encode16(:crypto.strong_rand_bytes(8))}")

      ExUnit.Callbacks.on_exit(fn -> File.rm(path) end)
      File.write!(path, "", [:exclusive])
      File.chmod!(path, 0o600)
      File.write!(path, "#{cookie}")
      ["--cookie-file", path]
    end
  end

  @doc """
  Starts nodes that form a cluster, and waits until each of them sees all of them alive. The first argument is the number of BEAM nodes,
  or a list of kinds, such as `[:beam, :beam, :rust]`, with at least one BEAM node.

  Options:

  - `:name` - the name of the cluster on the BEAM nodes. Required.
  - `:options` - further options of `Tiebeam.start_link/1`. `voters: :all` names all of these nodes. The default profile is `:fast`.
  - `:children` - child specifications, started on each BEAM node after the cluster.
  - `:program` - the program of the Rust nodes, required if there are any; `:rust_args` - further arguments for them.
  - `:cookie`, `:applications`, `:config`, `:env`, `:args`, `:logger_level` - as for `start_node/1`. All except `:cookie` are only for the
    BEAM nodes.
  """
  @spec start_cluster(pos_integer | [:beam | :rust], keyword) :: [Node.t()]
  def start_cluster(kinds, options) do
    kinds = if is_integer(kinds), do: List.duplicate(:beam, kinds), else: kinds

    {cluster, node_options} =
      Keyword.split(options, [:name, :options, :children, :program, :rust_args])

    name =
      cluster[:name] || raise ArgumentError, "the option :name is required: that of the cluster"

    :beam in kinds ||
      raise ArgumentError, "a cluster needs a BEAM node, which is asked about the others"

    names = for {kind, index} <- Enum.with_index(kinds, 1), do: unique_name("#{kind}#{index}")
    settings = cluster_options(cluster[:options] || [], names)
    children = [{Tiebeam, [name: name] ++ settings} | cluster[:children] || []]

    nodes =
      for {kind, node} <- Enum.zip(kinds, names) do
        case kind do
          :beam ->
            start_node([name: node, children: children] ++ node_options)

          :rust ->
            args = rust_cluster_args(settings) ++ (cluster[:rust_args] || [])

            start_rust_node(
              name: node,
              program: cluster[:program],
              join: settings[:join] -- [node],
              cookie: node_options[:cookie],
              args: args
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
    |> Keyword.replace_lazy(:voters, &if(&1 == :all, do: names, else: &1))
  end

  defp rust_cluster_args(settings) do
    voters = Enum.map_join(settings[:voters] || [], ",", &to_string/1)

    ["--profile", "#{settings[:profile]}"] ++
      if(settings[:cluster], do: ["--cluster", settings[:cluster]], else: []) ++
      if(settings[:expect], do: ["--expect", "#{settings[:expect]}"], else: []) ++
      if(voters == "", do: [], else: ["--voters", voters])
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
          "#{node.node} does not start #{inspect(child)}: #{inspect(reason)}"
        )
    end
  end

  @doc """
  Calls a function on a BEAM node, even if the node is cut off. An exception on the node is raised here. Blocks for at most `timeout`
  milliseconds, then exits.
  """
  @spec call(Node.t(), module, atom, [term], timeout) :: term
  def call(node, module, function, args, timeout \\ @call_timeout)

  def call(%Node{kind: :beam, process: peer}, module, function, args, timeout),
    do: :peer.call(peer, module, function, args, timeout)

  def call(%Node{kind: :rust, node: node}, _module, _function, _args, _timeout),
    do:
      raise(
        ArgumentError,
        "#{node} is a Rust node, which runs no modules; let a BEAM node ask it"
      )

  @doc """
  Cuts the connections between two sides, and keeps them cut until `heal/1`: see
  [what is simulated](#module-what-is-simulated-and-what-is-not). Returns when no connection is left.
  """
  @spec partition(nodes, nodes) :: :ok
  def partition(side, other) do
    pairs = for a <- List.wrap(side), b <- List.wrap(other), do: {a, b}

    for {%{kind: :rust} = a, %{kind: :rust} = b} <- pairs,
        do:
          raise(
            ArgumentError,
            "#{a.node} and #{b.node} are Rust nodes, which the kit cannot part: one of them must be a BEAM node"
          )

    # All cookies are changed before the first connection is closed: otherwise the nodes would reconnect at
    # once.
    for pair <- both_ways(pairs),
        {%{kind: :beam} = at, of} = pair,
        do: call(at, :erlang, :set_cookie, [of.node, :"cut off by #{at.node}"])

    for {at, of} <- both_ways(pairs), do: call(at, :erlang, :disconnect_node, [of.node])

    eventually(
      fn -> Enum.all?(both_ways(pairs), fn {at, of} -> of.node not in connected(at) end) end,
      within: @call_timeout
    )

    :ok
  end

  @doc "Lets these nodes connect to each other again, and connects them. Returns when they are connected."
  @spec heal([Node.t()]) :: :ok
  def heal(nodes) do
    pairs = for a <- nodes, b <- nodes, a.node < b.node, do: {a, b}
    for {at, of} <- both_ways(pairs), do: call(at, :erlang, :set_cookie, [of.node, of.cookie])

    eventually(
      fn ->
        Enum.all?(both_ways(pairs), fn {at, of} ->
          call(at, :net_kernel, :connect_node, [of.node]) == true
        end)
      end,
      within: @call_timeout
    )

    :ok
  end

  # Returns the pairs in both directions, but only those whose first node is a BEAM node, which can be told what to do.
  defp both_ways(pairs) do
    for {a, b} <- pairs, {%{kind: :beam} = at, of} <- [{a, b}, {b, a}], do: {at, of}
  end

  defp connected(node), do: call(node, :erlang, :nodes, [:connected])

  @doc "Kills a node's program, like a crash. Returns when it is gone; then a node of the same name may be started."
  @spec kill_node(Node.t()) :: :ok
  def kill_node(%Node{} = node),
    do: end_node(node, "killed", fn -> Pause.signal(node.os_pid, :KILL) end)

  defp end_node(%{process: process} = node, how, order) do
    monitor = Process.monitor(process)
    order.()

    receive do
      {:DOWN, ^monitor, :process, ^process, _reason} -> :ok
    after
      @call_timeout -> ExUnit.Assertions.flunk("#{node.node} is still there after it was #{how}")
    end
  end

  @doc """
  Stops a node in an orderly way, so that it leaves the cluster: its children from the last to the first, then its applications, and then
  its program.
  """
  @spec stop_node(Node.t()) :: :ok
  def stop_node(%Node{kind: :beam} = node) do
    :ok =
      call(node, Supervisor, :stop, [__MODULE__.Supervisor, :normal, :infinity], @start_timeout)

    end_node(node, "stopped", fn -> :ok = call(node, :init, :stop, []) end)
  end

  # A Rust node leaves the cluster when it gets TERM.
  def stop_node(%Node{kind: :rust, process: command}),
    do: GenServer.stop(command, :normal, @start_timeout)

  @doc """
  Freezes a node's program until `resume_node/1`, or until the test ends. With a number of milliseconds, blocks for that time and then
  resumes the node. The node answers nothing meanwhile.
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
  Waits until a name is registered, and returns its process. Options: `:within`, the time limit in milliseconds (default #{@within});
  `:scope`, as in `Tiebeam.Registry`; `:on`, the BEAM nodes that must all see the name with the same process (default: this VM).

      iex> :ok = Tiebeam.Registry.register(MyApp.Cluster, "asserted", self())
      iex> Tiebeam.Test.assert_registered(MyApp.Cluster, "asserted", within: 1_000) == self()
      true
  """
  @spec assert_registered(Tiebeam.name(), Registry.name(), keyword) :: pid
  def assert_registered(cluster, name, options \\ []) do
    {options, scope} = with_scope(options)

    agreed(
      options,
      {Registry, :whereis, [cluster, name, scope]},
      "who has the name #{inspect(name)}",
      fn
        [pid] when is_pid(pid) -> {:ok, pid}
        _ -> :wait
      end
    )
  end

  @doc "Waits until no process has a name. The options are those of `assert_registered/3`."
  @spec refute_registered(Tiebeam.name(), Registry.name(), keyword) :: nil
  def refute_registered(cluster, name, options \\ []) do
    {options, scope} = with_scope(options)

    agreed(
      options,
      {Registry, :whereis, [cluster, name, scope]},
      "that nobody has the name #{inspect(name)}",
      fn
        [nil] -> {:ok, nil}
        _ -> :wait
      end
    )
  end

  @doc "Waits until a group has `count` members, and returns them in order. The options are those of `assert_registered/3`."
  @spec assert_group(Tiebeam.name(), Registry.name(), count :: non_neg_integer, keyword) :: [pid]
  def assert_group(cluster, group, count, options \\ []) do
    {options, scope} = with_scope(options)

    agreed(
      options,
      {Group, :members, [cluster, group, scope]},
      "#{count} members of #{inspect(group)}",
      fn
        [members] when length(members) == count -> {:ok, Enum.sort(members)}
        _ -> :wait
      end
    )
  end

  @doc """
  Waits until exactly these nodes, or names of nodes, are alive members. Options: `:within`, and `:on`, the nodes that must all see that
  (default: this VM). The first BEAM node of the list asks the Rust nodes.
  """
  @spec assert_members(Tiebeam.name(), [Node.t() | node], keyword) :: :ok
  def assert_members(cluster, nodes, options \\ []) do
    names = names(nodes)

    agreed(options, {__MODULE__, :alive, [cluster]}, "that #{inspect(names)} are alive", fn
      [^names] -> {:ok, :ok}
      _ -> :wait
    end)
  end

  @doc false
  def alive(cluster), do: alive_in(Tiebeam.members(cluster))

  @doc false
  def alive_at(node), do: alive_in(GenServer.call({:tiebeam, node}, :members))

  defp alive_in(members), do: Enum.sort(for(%{status: :alive, node: node} <- members, do: node))

  @doc """
  Waits until there is a leader, and returns its name. Options: `:within`, and `:on`, the BEAM nodes that must all know the same leader,
  which must be one of them (default: this VM).
  """
  @spec assert_leader(Tiebeam.name(), keyword) :: node
  def assert_leader(cluster, options \\ []) do
    among = if options[:on], do: names(options[:on]), else: [node()]

    agreed(options, {Leader, :leader, [cluster]}, "which of #{inspect(among)} leads", fn
      [{:ok, leader, _term}] -> if leader in among, do: {:ok, leader}, else: :wait
      _ -> :wait
    end)
  end

  @doc """
  Waits until `fun` returns neither `nil` nor `false`, and returns that value. Fails after `:within` milliseconds (default #{@within}).

      iex> Tiebeam.Test.eventually(fn -> 42 end, within: 1_000)
      42
  """
  @spec eventually((() -> answer), keyword) :: answer when answer: term
  def eventually(fun, options \\ []) when is_function(fun, 0) do
    within = Keyword.get(options, :within, @within)
    await(fun, now() + within, fn -> "not true within #{within} ms: #{inspect(fun)}" end)
  end

  defp await(fun, deadline, why) do
    cond do
      value = fun.() ->
        value

      now() >= deadline ->
        ExUnit.Assertions.flunk(why.())

      true ->
        Process.sleep(@pause)
        await(fun, deadline, why)
    end
  end

  defp with_scope(options) do
    {scope, options} = Keyword.split(options, [:scope])
    {options, scope}
  end

  # Waits until all nodes give the same answer, and `wanted` accepts it.
  defp agreed(options, question, what, wanted) do
    options = Arguments.options!(options, within: @within, on: nil)
    nodes = options.on && List.wrap(options.on)

    {:ok, answer} =
      await(
        fn ->
          with :wait <-
                 nodes |> ask_all(question) |> Keyword.values() |> Enum.uniq() |> wanted.(),
               do: nil
        end,
        now() + options.within,
        fn ->
          "not agreed within #{options.within} ms #{what}: #{inspect(ask_all(nodes, question), pretty: true)}"
        end
      )

    answer
  end

  defp ask_all(nil, {module, function, args}), do: [{node(), apply(module, function, args)}]

  defp ask_all(nodes, question),
    do: for(node <- nodes, do: {node.node, ask(node, nodes, question)})

  defp ask(%{kind: :beam} = node, _nodes, {module, function, args}),
    do: call(node, module, function, args)

  # A BEAM node asks the Rust node for its members.
  defp ask(%{kind: :rust} = node, nodes, {__MODULE__, :alive, _args}) do
    case Enum.find(nodes, &(&1.kind == :beam)) do
      nil ->
        raise ArgumentError, "#{node.node} is a Rust node: add a BEAM node to :on, which asks it"

      beam ->
        call(beam, __MODULE__, :alive_at, [node.node])
    end
  catch
    :exit, reason -> {:no_answer, reason}
  end

  defp ask(%{kind: :rust, node: node}, _nodes, _question),
    do: raise(ArgumentError, "#{node} is a Rust node, which the kit asks for its members alone")

  defp names(nodes) do
    nodes |> List.wrap() |> Enum.map(&if(is_atom(&1), do: &1, else: &1.node)) |> Enum.sort()
  end

  # The code paths of this VM, without those of OTP, which every VM has.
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
