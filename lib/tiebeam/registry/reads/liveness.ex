defmodule Tiebeam.Registry.Reads.Liveness do
  @moduledoc false
  # Detects the exit of a remote holder before its name's removal has replicated. A caller with a
  # link or monitor sees the exit first, and must not then find the process under its name.
  #
  # This process monitors the holders that have been looked up, and records their exits in a table
  # with its own name. OTP fails a start without trying to register if `whereis_name/1` returns a
  # pid, so that callback asks the holder's node whenever the table may be out of date.

  use GenServer

  alias Tiebeam.Table

  # Maximum number of monitored holders. Each `:via` lookup of a further one asks its node.
  @max_monitors 131_072

  # Number of `:via` lookups that ask a holder's node before its monitor is trusted. As with
  # `:global`, a caller's own monitor can fire first, which matters most for short-lived holders.
  @min_checks 3

  # How long an exit is remembered, in milliseconds. A later lookup would detect it again, and the
  # names of a node that has hung since are hidden by then.
  @retention 10_000

  # How long a node has to confirm that a holder is alive, in milliseconds.
  @timeout 500

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster) do
    name = table(cluster)
    GenServer.start_link(__MODULE__, name, name: name)
  end

  @doc "Converts the result of a lookup to that of the `:via` callback `whereis_name/1`."
  @spec via_result(Tiebeam.name(), pid | nil) :: pid | :undefined
  def via_result(_cluster, nil), do: :undefined
  def via_result(_cluster, pid) when node(pid) == node(), do: pid

  def via_result(cluster, pid) do
    idle? = idle?(cluster)
    {exited?, checks} = monitor(cluster, pid)

    cond do
      exited? -> :undefined
      (idle? and checks >= @min_checks) or stranger?(cluster, pid) -> pid
      confirm(cluster, pid) == :alive -> pid
      true -> :undefined
    end
  end

  defp confirm(cluster, pid) do
    with_table(cluster, 0, &:ets.update_counter(&1, pid, {3, 1}))
    check(cluster, pid)
  end

  # Whether this process has recorded all the exits that it was told of.
  defp idle?(cluster) do
    server = Process.whereis(table(cluster))
    server != nil and Process.info(server, :status) == {:status, :waiting}
  end

  # The member through which such a process registered monitors it.
  defp stranger?(cluster, pid),
    do: not connected?(pid) and Table.Members.get(cluster, node(pid)) == nil

  @doc "Returns whether a remote holder is known to have exited. Never blocks."
  @spec remote_exited?(Tiebeam.name(), pid) :: boolean
  def remote_exited?(cluster, pid), do: node(pid) != node() and elem(monitor(cluster, pid), 0)

  # Returns whether the holder has exited, and how often `via_result/2` has asked its node.
  defp monitor(cluster, pid) do
    with_table(cluster, {false, 0}, fn table ->
      case :ets.lookup(table, pid) do
        [{_pid, exited?, checks}] ->
          {exited?, checks}

        [] ->
          if :ets.info(table, :size) < @max_monitors and :ets.insert_new(table, {pid, false, 0}),
            do: send(table, {:monitor, pid})

          {false, 0}
      end
    end)
  end

  @doc """
  Asks a holder's node. If that is connected but silent, the holder counts as alive unless its exit
  is known. Callers often take turns, as in a supervisor, so none waits for a node whose reply is
  already overdue.
  """
  @spec check(Tiebeam.name(), pid) :: :alive | :exited | :unreachable
  def check(_cluster, pid) when node(pid) == node(),
    do: if(Process.alive?(pid), do: :alive, else: :exited)

  def check(cluster, pid) do
    overdue = with_table(cluster, [], &:ets.lookup(&1, node(pid)))
    result = unless Enum.any?(overdue, &Process.alive?(elem(&1, 1))), do: ask(cluster, pid)

    cond do
      result -> result
      remote_exited?(cluster, pid) -> :exited
      connected?(pid) -> :alive
      true -> :unreachable
    end
  end

  # A monitor blocks while the connection is busy, so another process sets it.
  defp ask(cluster, pid) do
    {prober, monitor} = spawn_monitor(__MODULE__, :probe, [pid])

    receive do
      {:DOWN, ^monitor, :process, _prober, {:shutdown, result}} -> result
    after
      @timeout ->
        Process.demonitor(monitor, [:flush])
        with_table(cluster, false, &:ets.insert(&1, {node(pid), prober}))
        nil
    end
  end

  @doc false
  # Nodes of every kind reject monitors in order, so that of an unused name ends the round trip.
  @spec probe(pid) :: no_return
  def probe(pid) do
    Process.monitor(pid)
    Process.monitor({:"$tiebeam_unused", node(pid)})

    receive do
      {:DOWN, _monitor, :process, _process, :noconnection} -> exit({:shutdown, :unreachable})
      {:DOWN, _monitor, :process, ^pid, _reason} -> exit({:shutdown, :exited})
      {:DOWN, _monitor, :process, _unused, _reason} -> exit({:shutdown, :alive})
    end
  end

  defp connected?(pid), do: node(pid) in Node.list(:connected)

  defp table(cluster), do: :ets.lookup_element(cluster, :liveness, 2)

  # The table is missing while this process restarts.
  defp with_table(cluster, default, fun),
    do: Table.if_running(default, fn -> fun.(table(cluster)) end)

  @impl true
  def init(name) do
    # It must see an exit before the callers that react to it.
    Process.flag(:priority, :high)
    {:ok, :ets.new(name, [:named_table, :public, read_concurrency: true])}
  end

  @impl true
  def handle_info({:monitor, pid}, table) do
    # A monitor would open a connection.
    if connected?(pid), do: Process.monitor(pid), else: :ets.delete(table, pid)
    {:noreply, table}
  end

  def handle_info({:DOWN, _monitor, :process, pid, :noconnection}, table),
    do: handle_info({:forget, pid}, table)

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, table) do
    :ets.update_element(table, pid, {2, true})
    Process.send_after(self(), {:forget, pid}, @retention)
    {:noreply, table}
  end

  def handle_info({:forget, pid}, table) do
    :ets.delete(table, pid)
    {:noreply, table}
  end
end
