defmodule Tiebeam.Server.Contacts do
  @moduledoc false
  # Tells the core which nodes may already be in a Raft group, so that it does not bootstrap a
  # second one, and what discovery lists, so that it knows who belongs. Each discovery keeps its
  # latest result in the table, where a new core finds it.

  import Tiebeam.Table, only: [members_of: 1, if_running: 2]

  alias Tiebeam.{Discovery, Native, Options, Table}

  # How long a discovery that only listens, such as gossip, counts as searching, in milliseconds.
  # Running nodes connect as soon as they hear this one. A Rust node uses the same value.
  @listen_period 1_000

  # Delay before a VM is asked for Tiebeam's code, in milliseconds, because Mix sets the code path
  # only after the VM has its name. Also the timeout of that call. A Rust node uses the same value.
  @code_check_delay 2_000

  # The strategies that drop a node once the platform has removed it.
  @dynamic [Discovery.DNS, Discovery.SRV, Discovery.Kubernetes, Discovery.KubernetesAPI]

  @doc """
  Records the result of the calling discovery: whether it is missing, and the names that a polled
  discovery lists now, or that a listening one has heard.
  """
  @spec put_results(Tiebeam.name(), searching? :: boolean, {:listed | :heard, [String.t()]}) ::
          :ok
  def put_results(cluster, searching?, names) do
    if_running(:ok, fn ->
      row = {{:search, self()}, searching?, names}
      changed? = :ets.lookup(members_of(cluster), {:search, self()}) != [row]
      :ets.insert(members_of(cluster), row)
      notify(cluster, changed?, [])
    end)
  end

  @doc "Reports a failed dial: the node is known not to be running, or may be running."
  @spec dial_failed(Tiebeam.name(), node, :not_running | :unreachable) :: :ok
  def dial_failed(cluster, node, outcome),
    do: if_running(:ok, fn -> notify(cluster, false, [{outcome, Atom.to_string(node)}]) end)

  @doc """
  Asks a connected node without a cluster server whether it has the code to start one, and reports
  it if not. Does not block.
  """
  @spec check_code(Tiebeam.name(), node) :: :ok
  def check_code(cluster, node) do
    if bootstrapping?(cluster),
      do: spawn(fn -> if_running(:ok, fn -> report_code(cluster, node) end) end)

    :ok
  end

  defp report_code(cluster, node) do
    Process.sleep(@code_check_delay)

    if :rpc.call(node, :code, :which, [Tiebeam], @code_check_delay) == :non_existing,
      do: notify(cluster, false, without_tiebeam: Atom.to_string(node))
  end

  defp notify(cluster, changed?, contacts) do
    server = Process.whereis(Table.process(cluster))

    waiting? = bootstrapping?(cluster) or not Table.Status.accepts_traffic?(cluster)
    if server && (changed? or waiting?), do: send(server, {:tiebeam_contacts, contacts})

    :ok
  end

  defp bootstrapping?(cluster), do: Table.Readiness.get(cluster) in [:founding, :alone]

  @doc """
  Makes a new core wait for its contacts. The calling server must pass each
  `{:tiebeam_contacts, contacts}` that it receives to `report/3`.
  """
  @spec start(struct, Options.t()) :: :ok
  def start(core, options) do
    # A non-distributed node cannot reach any Raft group.
    if Node.alive?() do
      if listens?(options),
        do: Process.send_after(self(), {:tiebeam_contacts, []}, @listen_period)

      report(core, options, [])
    end

    :ok
  end

  @doc "Passes `contacts` and the results of all discoveries to the core."
  @spec report(struct, Options.t(), [Native.contact()]) :: :ok
  def report(core, options, contacts) do
    now = Native.now() - core.origin

    # A discovery that crashed leaves its row behind.
    results =
      for [pid, searching?, names] <-
            :ets.match(members_of(options.name), {{:search, :"$1"}, :"$2", :"$3"}),
          Process.alive?(pid),
          do: {searching?, names}

    searching? =
      length(results) < length(options.discovery) or List.keymember?(results, true, 0) or
        (listens?(options) and now < @listen_period * 1000)

    found = for {_searching?, {:heard, names}} <- results, name <- names, do: {:found, name}
    listings = for {_searching?, {:listed, names}} <- results, do: names
    names = Enum.concat(listings)
    listed = if listings == [], do: [], else: [static: static(options, names), listed: names]
    Native.contacts(core.cluster, now, [{:searching, searching?} | found] ++ listed ++ contacts)
  end

  # The listed nodes that may stay listed when they are gone. A custom strategy may read a file.
  defp static(%{discovery: discovery}, listed) do
    if Enum.any?(discovery, &(&1.module in @dynamic)),
      do:
        for(%{module: Discovery.Static, state: nodes} <- discovery, node <- nodes, do: "#{node}"),
      else: listed
  end

  defp listens?(options), do: Enum.any?(options.discovery, &(&1.interval == 0))
end
