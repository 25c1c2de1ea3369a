defmodule Tiebeam.Registry.Liveness do
  @moduledoc false
  # Detects the exit of a remote holder before its name's removal has replicated. A caller with a
  # link or monitor sees the exit first, and must not then find the process under its name.
  #
  # A lookup only reads a table. It has this process monitor the holder, which hides the exit from
  # later lookups as quickly as `:global` does. A start cannot afford even that race, so it asks
  # the holder's node.

  use GenServer

  # Maximum number of monitored holders. Lookups of further ones rely on replication alone.
  @max_monitors 16_384

  # How long an exit is remembered, in milliseconds. A later lookup would detect it again.
  @retention 5_000

  # How long a node has to confirm that a holder is alive, in milliseconds.
  @timeout 1_000

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster) do
    name = :ets.lookup_element(cluster, :liveness, 2)
    GenServer.start_link(__MODULE__, name, name: name)
  end

  @doc "Converts the result of a lookup to that of the `:via` callback `whereis_name/1`."
  @spec via_result(Tiebeam.name(), pid | nil) :: pid | :undefined
  def via_result(_cluster, nil), do: :undefined
  def via_result(_cluster, pid) when node(pid) == node(), do: pid

  def via_result(cluster, pid) do
    if exited?(cluster, pid) or (starting?() and check(pid) != :alive), do: :undefined, else: pid
  end

  # OTP uses one callback for calls and starts, and fails a start without trying to register if it
  # returns a pid.
  defp starting?, do: Tiebeam.OTP.starting_server?()

  @doc "Returns whether a remote holder is known to have exited. Never blocks."
  @spec exited?(Tiebeam.name(), pid) :: boolean
  def exited?(_cluster, pid) when node(pid) == node(), do: false

  def exited?(cluster, pid) do
    # The table and its process have the same name.
    table = :ets.lookup_element(cluster, :liveness, 2)

    case :ets.lookup(table, pid) do
      [{_pid, exited?}] ->
        exited?

      [] ->
        if :ets.info(table, :size) < @max_monitors and :ets.insert_new(table, {pid, false}),
          do: send(table, {:monitor, pid})

        false
    end
  rescue
    # This process is restarting.
    ArgumentError -> false
  end

  @doc "Asks a holder's node. If that is connected but silent, the holder counts as alive."
  @spec check(pid) :: :alive | :exited | :unreachable
  def check(pid) when node(pid) == node(), do: if(Process.alive?(pid), do: :alive, else: :exited)

  def check(pid) do
    # A monitor blocks while the connection is busy.
    {prober, monitor} = spawn_monitor(__MODULE__, :probe, [pid])

    receive do
      {:DOWN, ^monitor, :process, _prober, {:shutdown, result}} -> result
    after
      @timeout ->
        Process.demonitor(monitor, [:flush])
        Process.exit(prober, :kill)
        if connected?(pid), do: :alive, else: :unreachable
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

  @impl true
  def init(name) do
    # It must see an exit before the callers that react to it.
    Process.flag(:priority, :high)
    {:ok, :ets.new(name, [:named_table, :public, read_concurrency: true])}
  end

  @impl true
  def handle_info({:monitor, pid}, table) do
    # A lookup must not open a connection.
    if connected?(pid), do: Process.monitor(pid), else: :ets.delete(table, pid)
    {:noreply, table}
  end

  def handle_info({:DOWN, _monitor, :process, pid, :noconnection}, table),
    do: handle_info({:forget, pid}, table)

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, table) do
    :ets.insert(table, {pid, true})
    Process.send_after(self(), {:forget, pid}, @retention)
    {:noreply, table}
  end

  def handle_info({:forget, pid}, table) do
    :ets.delete(table, pid)
    {:noreply, table}
  end
end
