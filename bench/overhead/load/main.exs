# Runs each kind of subscription and read at its documented limit, on one of three BEAM or Rust
# nodes. Reports the longest time for which that node's cluster server did not reply, whether the
# node kept its lock, and its CPU time. For comparison, one subscriber relays the same messages to
# plain processes. Needs Linux.
#
# COUNT is the number of subscribers, 4,096 by default; the other sizes follow from it. SUBJECTS
# selects hosts, and PARTS loads. PROGRAM names an existing build of `main.rs`.
#
# Reference figures for COUNT=2000, on two cores of an AMD EPYC. CPU is the ratio to the relay.
#
# | load | BEAM: wait | CPU | Rust: wait | CPU |
# |---|--:|--:|--:|--:|
# | 2,000 watchers, one large value | 13 ms | 1.18 | under 1 ms | 2.00 |
# | 2,000 watchers, 250 keys | 24 ms | 1.10 | 2 ms | 0.63 |
# | 2,000 watchers of services | 12 ms | 0.75 | 6 ms | 3.27 |
# | 2,000 watchers of one service each, while 1,000 start and exit | 13 ms | | 6 ms | |
# | the same, by tag | 15 ms | | 8 ms | |
# | the same, by name, in one process | 9 ms | | 9 ms | |
# | 2,000 subscribers of a process group | 9 ms | 1.15 | 4 ms | 1.26 |
# | 2,000 subscribers of member events | under 1 ms | 1.29 | 1 ms | 1.00 |
# | 2,000 lists of 1,000 keys | 7 ms | | 1 ms | |
# | 128,000 reads | 17 ms | | 12 ms | |
# | 32,000 waiters for a name | under 1 ms | | 2 ms | |
# | the holders of 500,000 local names exit | 18 ms | | 12 ms | |
# | the same on a peer | 54 ms | | 52 ms | |
# | that peer is killed | 6 ms | | 9 ms | |
# | a peer with 500,000 group memberships is killed | 21 ms | | 12 ms | |

Code.require_file("../../support/peer.exs", __DIR__)
{modules, _binding} = Code.eval_file("on_nodes.exs", __DIR__)

defmodule Bench.Load do
  alias Bench.Load.Probe

  # The counter of delivered messages must stand still for this many milliseconds.
  @quiet 1_000

  @timeout 600_000

  def run(modules) do
    Logger.configure(level: :error)
    count = String.to_integer(System.get_env("COUNT", "4096"))
    loads = loads(count)
    parts = selected("PARTS", Keyword.keys(loads))
    row("host, load, size", ["longest wait", "lock", "delivered", "CPU", "relay's CPU", "ratio"])

    for host <- selected("SUBJECTS", [:beam, :rust]), part <- parts do
      load = Map.new(Keyword.fetch!(loads, part))
      result = measure(host, modules, load, :direct)
      relay = if load[:relay?], do: measure(host, modules, load, :relay).cpu
      lock = if result.held?, do: "kept", else: "LOST"

      ratio =
        if relay, do: :erlang.float_to_binary(result.cpu / max(relay, 1), decimals: 2), else: "-"

      cells = [ms(result.wait), lock, "#{result.delivered}", ms(result.cpu), ms(relay), ratio]
      row("#{host}, #{part}, #{load.size}", cells)
    end
  end

  # Each load has requests for the measured node and for another one: `prepare` before the
  # measurement, and `run` during it.
  defp loads(count) do
    events = count |> div(8) |> max(4)
    # Five names per process.
    names = count * 250

    fan_out = fn feed, run ->
      [size: count, relay?: true, prepare: [subject: {:subscribe, feed, count}], run: run]
    end

    churn = &[other: {:start, &1, events}, quiet: :subject, other: {:stop, &1, events}]

    # Half of the watched services start, and exit together.
    devices = fn feed ->
      run = [
        other: {:start, :devices, div(count, 2)},
        quiet: :subject,
        other: {:stop, :devices, 0}
      ]

      [size: count, prepare: [subject: {:subscribe, feed, count}], run: run]
    end

    # Ten memberships per process, in up to a thousand groups.
    sockets = div(names, 10)

    [
      large_value: fan_out.(:keys, other: {:put, :large, 1}),
      keys: fan_out.(:keys, other: {:put, :small, events}),
      services: fan_out.(:services, churn.(:services)),
      by_name: devices.(:by_name),
      by_tag: devices.(:by_tag),
      one_watcher: devices.(:one_watcher),
      groups: fan_out.(:groups, churn.(:groups)),
      members: fan_out.(:members, other: {:broadcast, :small, div(events, 4)}),
      lists: [
        size: count,
        prepare: [other: {:put, :small, 1_000}],
        run: [subject: {:read, :list, count}]
      ],
      reads: [
        size: count * 64,
        prepare: [other: {:put, :small, 1}],
        run: [subject: {:read, :get, count * 64}]
      ],
      waiters: [
        size: count * 16,
        prepare: [subject: {:subscribe, :name, count * 16}],
        run: [other: {:start, :names, 1}]
      ],
      own_exits: [
        size: names,
        prepare: [subject: {:start, :names, div(names, 5)}, names: names],
        run: [subject: {:stop, :names, 0}, names: 0]
      ],
      peer_exits: [
        size: names,
        prepare: [other: {:start, :names, div(names, 5)}, names: names],
        run: [other: {:stop, :names, 0}, names: 0]
      ],
      peer_down: [
        size: names,
        prepare: [other: {:start, :names, div(names, 5)}, names: names],
        run: [kill: :other, names: 0]
      ],
      peer_groups: [
        size: names,
        prepare: [other: {:start, :sockets, sockets}, groups: 10 * min(sockets, 100)],
        run: [kill: :other, groups: 0]
      ]
    ]
  end

  defp measure(host, modules, load, mode) do
    nodes = start(host, modules)

    try do
      leader = await(fn -> call(hd(nodes), {:query, :leader, 0}) end)
      [subject, other] = Enum.reject(nodes, &(&1.node == leader))
      roles = %{subject: subject, other: other}
      Enum.each(load.prepare, &perform(roles, &1, mode))
      :ok = call(subject, {:lock, :acquire, 0})
      Process.sleep(@quiet)

      # A BEAM node's replies to other nodes queue behind the application's processes.
      probe = Probe.start(if(host == :beam, do: subject.node, else: node()), subject.node)
      cpu = cpu_time(subject)
      Enum.each(load.run, &perform(roles, &1, mode))
      delivered = await_quiet(subject, nil)
      cpu = cpu_time(subject) - cpu
      held? = call(subject, {:lock, :held, 0})
      %{wait: Probe.stop(probe), cpu: cpu, delivered: delivered, held?: held?}
    after
      Enum.each(nodes, &kill/1)
    end
  end

  defp perform(roles, {:kill, role}, _mode), do: kill(roles[role])

  defp perform(roles, {:quiet, role}, _mode), do: await_quiet(roles[role], nil)

  defp perform(roles, {kind, count}, _mode) when kind in [:names, :groups],
    do: await(fn -> call(roles.subject, {:query, kind, 0}) == count end)

  defp perform(roles, {role, {:subscribe, feed, count}}, :relay),
    do: :ok = call(roles[role], {:relay, feed, count})

  defp perform(roles, {role, request}, _mode), do: :ok = call(roles[role], request)

  defp await_quiet(subject, previous) do
    with count when count != previous <- call(subject, {:query, :delivered, 0}) do
      Process.sleep(@quiet)
      await_quiet(subject, count)
    end
  end

  defp await(condition, polls \\ div(@timeout, 50)) when polls > 0 do
    with result when result in [nil, false] <- condition.() do
      Process.sleep(50)
      await(condition, polls - 1)
    end
  end

  defp call(%{node: node}, request), do: GenServer.call({:bench, node}, request, @timeout)

  defp start(host, modules) do
    prefix = "load#{System.pid()}-#{System.unique_integer([:positive])}"
    voters = for name <- ~w(a b c), do: :"#{prefix}#{name}@127.0.0.1"
    Enum.map(voters, &start(host, modules, &1, voters))
  end

  defp start(:beam, modules, node, voters) do
    {_peer, ^node} = Bench.Peer.start(hd(String.split("#{node}", "@")))

    for {:module, module, binary, _} <- modules do
      {:module, _} = :erpc.call(node, :code, :load_binary, [module, ~c"bench", binary])
    end

    :ok = :erpc.call(node, Bench.Load.Subject, :start, [voters])
    %{node: node, os_pid: :erpc.call(node, System, :pid, [])}
  end

  defp start(:rust, _modules, node, voters) do
    args = ["#{node}", "#{Node.get_cookie()}", Enum.join(voters, ",")]
    port = Port.open({:spawn_executable, System.fetch_env!("PROGRAM")}, args: args, line: 80)
    {:os_pid, os_pid} = Port.info(port, :os_pid)

    receive do
      {^port, {:data, {:eol, ~c"ready"}}} -> %{node: node, os_pid: os_pid, port: port}
    after
      60_000 -> raise "#{node} did not start"
    end
  end

  # A Rust node exits when its standard input closes.
  defp kill(%{port: port}), do: Port.info(port) && Port.close(port)
  defp kill(%{node: node}), do: :erpc.cast(node, :erlang, :halt, [0, [flush: false]])

  # In microseconds, including threads that have exited.
  defp cpu_time(subject) do
    fields = "/proc/#{subject.os_pid}/stat" |> File.read!() |> String.split(")") |> List.last()
    [user, system] = fields |> String.split() |> Enum.slice(11, 2)
    (String.to_integer(user) + String.to_integer(system)) * 10_000
  end

  defp selected(setting, all) do
    case System.get_env(setting) do
      nil -> all
      names -> for name <- String.split(names, ","), do: String.to_existing_atom(name)
    end
  end

  defp ms(nil), do: "-"
  defp ms(microseconds), do: "#{div(microseconds, 1_000)} ms"

  defp row(title, cells),
    do: IO.puts([String.pad_trailing(title, 28) | Enum.map(cells, &String.pad_leading(&1, 13))])
end

Bench.Load.run(modules)
