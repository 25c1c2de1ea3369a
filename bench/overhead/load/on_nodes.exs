# The modules of the BEAM nodes. `main.rs` handles the same requests on Rust nodes.

[
  defmodule Bench.Load.Probe do
    @moduledoc "Measures the longest wait for a reply from a cluster server, in microseconds."

    # In milliseconds.
    @interval 5

    def start(on, node), do: Node.spawn(on, __MODULE__, :init, [{:tiebeam, node}])

    def stop(probe) do
      send(probe, {:stop, self()})
      receive do: ({^probe, longest} -> longest)
    end

    def init(server) do
      Process.flag(:priority, :high)
      loop(server, 0)
    end

    defp loop(server, longest) do
      {wait, _members} = :timer.tc(GenServer, :call, [server, :members, :infinity])

      receive do
        {:stop, caller} -> send(caller, {self(), max(longest, wait)})
      after
        @interval -> loop(server, max(longest, wait))
      end
    end
  end,
  defmodule Bench.Load.Subject do
    use GenServer

    alias Tiebeam.{Group, KV, Leader, Lock, Registry, Services}

    @cluster Bench.Cluster
    @patient [timeout: 600_000]

    def start(voters) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      :ok = :logger.set_primary_config(:level, :error)
      {:ok, _} = GenServer.start(__MODULE__, voters, name: :bench)
      :ok
    end

    @impl true
    def init(voters) do
      {:ok, _} =
        Tiebeam.start_link(name: @cluster, voters: voters, join: voters, data_dir: :memory)

      {:ok, %{delivered: :counters.new(1, [:write_concurrency]), workers: [], held?: false}}
    end

    @impl true
    def handle_call({:query, :leader, _}, _from, state) do
      leader = with {:ok, node, _term} <- Leader.await(@cluster, 60_000), do: node
      {:reply, leader, state}
    end

    def handle_call({:query, :names, _}, _from, state),
      do: {:reply, Registry.count(@cluster), state}

    def handle_call({:query, :groups, _}, _from, state),
      do: {:reply, length(Group.groups(@cluster)), state}

    def handle_call({:query, :delivered, _}, _from, state),
      do: {:reply, :counters.get(state.delivered, 1), state}

    def handle_call({:lock, :acquire, _}, _from, state) do
      {:ok, _token} = Lock.acquire(@cluster, "bench", @patient)
      {:reply, :ok, %{state | held?: true}}
    end

    def handle_call({:lock, :held, _}, _from, state), do: {:reply, state.held?, state}

    def handle_call({:subscribe, :name, count}, _from, state) do
      %{delivered: delivered} = state
      wait = fn -> count_ok(Registry.await(@cluster, {1, 1}, @patient), delivered) end
      for _ <- 1..count, do: spawn(wait)
      {:reply, :ok, state}
    end

    def handle_call({:subscribe, :one_watcher, count}, _from, state) do
      start_subscriber(:by_name, 1..count, fn -> receive_all(state.delivered) end)
      {:reply, :ok, state}
    end

    def handle_call({:subscribe, feed, count}, _from, state) do
      for n <- 1..count, do: start_subscriber(feed, [n], fn -> receive_all(state.delivered) end)
      {:reply, :ok, state}
    end

    def handle_call({:relay, feed, count}, _from, state) do
      pids = for _ <- 1..count, do: spawn(fn -> receive_all(state.delivered) end)
      start_subscriber(feed, [1], fn -> relay(pids) end)
      {:reply, :ok, state}
    end

    def handle_call({:put, size, count}, _from, state) do
      value = if size == :large, do: Map.new(1..4_000, &{"feature_#{&1}", true}), else: true
      concurrently(count, &({:ok, _} = KV.put(@cluster, "flags/#{&1}", value, @patient)))
      {:reply, :ok, state}
    end

    def handle_call({:broadcast, _size, count}, _from, state) do
      for number <- 1..count do
        Tiebeam.broadcast(@cluster, "#{number}")
        Process.sleep(10)
      end

      {:reply, :ok, state}
    end

    def handle_call({:read, kind, count}, _from, state) do
      options = [consistency: :linear] ++ @patient
      key = if kind == :list, do: "flags/", else: "flags/1"
      read = fn -> count_ok(apply(KV, kind, [@cluster, key, options]), state.delivered) end
      for _ <- 1..count, do: spawn_monitor(read)
      for _ <- 1..count, do: receive(do: ({:DOWN, _, :process, _, _} -> :ok))
      {:reply, :ok, state}
    end

    def handle_call({:start, kind, count}, _from, state) do
      workers = concurrently(count, &register(kind, &1, spawn(Process, :sleep, [:infinity])))
      {:reply, :ok, %{state | workers: workers}}
    end

    def handle_call({:stop, _kind, _count}, _from, state) do
      Enum.each(state.workers, &Process.exit(&1, :kill))
      {:reply, :ok, %{state | workers: []}}
    end

    @impl true
    def handle_info({:tiebeam, @cluster, {:lost, :lock, _name, _token}}, state),
      do: {:noreply, %{state | held?: false}}

    def handle_info(_message, state), do: {:noreply, state}

    defp register(kind, number, pid) do
      case kind do
        :services -> :ok = Services.register(@cluster, "worker", pid: pid, tags: ["http"])
        :devices -> :ok = Services.register(@cluster, number, pid: pid, tags: [number])
        :groups -> :ok = Group.join(@cluster, "room", pid)
        :sockets -> for n <- 1..10, do: :ok = Group.join(@cluster, {n, rem(number, 100)}, pid)
        :names -> for name <- 1..5, do: :ok = Registry.register(@cluster, {number, name}, pid)
      end

      pid
    end

    defp concurrently(count, fun) do
      for(first <- 1..min(count, 16), do: Task.async(Enum, :map, [first..count//16, fun]))
      |> Task.await_many(:infinity)
      |> Enum.concat()
    end

    defp start_subscriber(feed, numbers, loop) do
      server = self()

      spawn_link(fn ->
        Enum.each(numbers, &subscribe(feed, &1))
        send(server, :subscribed)
        loop.()
      end)

      receive do: (:subscribed -> :ok)
    end

    defp subscribe(feed, number) do
      case feed do
        :keys -> {:ok, _} = KV.watch(@cluster, "flags/")
        :services -> {:ok, _, _} = Services.watch(@cluster, tag: "http")
        :by_name -> {:ok, _, _} = Services.watch(@cluster, name: number)
        :by_tag -> {:ok, _, _} = Services.watch(@cluster, tag: number)
        :groups -> :ok = Registry.subscribe(@cluster, name: "room")
        :members -> :ok = Tiebeam.subscribe(@cluster)
      end
    end

    defp receive_all(delivered) do
      receive do: (_event -> :counters.add(delivered, 1, 1))
      receive_all(delivered)
    end

    defp relay(pids) do
      receive do: (event -> Enum.each(pids, &send(&1, event)))
      relay(pids)
    end

    defp count_ok(result, delivered),
      do: if(elem(result, 0) == :ok, do: :counters.add(delivered, 1, 1))
  end
]
