# The modules that run on the nodes. The script's value is their list.

[
  defmodule Bench.Children.Counter do
    use GenServer
    @behaviour Tiebeam.DynamicSupervisor

    def start_link(id, count \\ 0), do: GenServer.start_link(__MODULE__, {id, count})

    # A node records its starts, so that a timed wait asks nothing of the system under test.
    def count_starts do
      options = [:duplicate_bag, :named_table, :public]
      {:ok, _owner} = Agent.start(:ets, :new, [__MODULE__, options])
      :ok
    end

    def starts, do: :ets.info(__MODULE__, :size)
    def start_times, do: :ets.tab2list(__MODULE__)

    # Returns the ids and counts of this node's counters.
    def states do
      for pid <- Process.list(),
          :proc_lib.translate_initial_call(pid) == {__MODULE__, :init, 1},
          do: :sys.get_state(pid)
    end

    @impl GenServer
    def init({id, _count} = state) do
      if :ets.whereis(__MODULE__) != :undefined,
        do: :ets.insert(__MODULE__, {id, System.os_time(:microsecond)})

      {:ok, state}
    end

    @impl GenServer
    def handle_call(:increment, _from, {id, count}), do: {:reply, :ok, {id, count + 1}}

    @impl Tiebeam.DynamicSupervisor
    def handoff({id, count}), do: [id, count]
  end,
  defmodule Bench.Children.Tiebeam do
    @cluster Bench.Cluster
    @supervisor {@cluster, "bench"}

    def start(nodes), do: start([voters: Enum.take(nodes, 3), data_dir: :memory], [])

    def start(cluster_options, supervisor_options) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      cluster = Tiebeam.child_spec([name: @cluster] ++ cluster_options)
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, cluster)
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child_spec(supervisor_options))
      :ok
    end

    def restart, do: :supervisor.restart_child(:kernel_safe_sup, child_spec().id)

    def stop, do: :supervisor.terminate_child(:kernel_safe_sup, child_spec().id)

    defp child_spec(options \\ []),
      do: Tiebeam.DynamicSupervisor.child_spec([cluster: @cluster, name: "bench"] ++ options)

    def ready?(nodes),
      do:
        Tiebeam.Ring.members(@supervisor) == Enum.sort(nodes) and
          not Tiebeam.Ring.rebalancing?(@supervisor)

    def start_child(child), do: Tiebeam.DynamicSupervisor.start_child(@supervisor, child)

    def pids,
      do: for({_id, pid} <- Tiebeam.DynamicSupervisor.children(@supervisor), is_pid(pid), do: pid)

    def replicated, do: Tiebeam.DynamicSupervisor.count_children(@supervisor).active

    def placed?(count) do
      Enum.all?(1..count, fn id ->
        pid = Tiebeam.DynamicSupervisor.whereis(@supervisor, id)
        pid != nil and node(pid) == Tiebeam.Ring.node_for(@supervisor, id)
      end)
    end

    def name(id), do: {:via, Tiebeam.Registry, {@cluster, :strong, id}}

    def log_index, do: with({:ok, index} <- Tiebeam.KV.put(@cluster, "index", nil), do: index)
  end,
  defmodule Bench.Children.Eventual do
    @common Bench.Children.Tiebeam

    def start(_nodes), do: @common.start([], consistency: :eventual)

    defdelegate ready?(nodes), to: @common
    defdelegate start_child(child), to: @common
    defdelegate replicated, to: @common
  end,
  defmodule Bench.Children.Horde do
    @compile {:no_warn_undefined, [Horde.Cluster, Horde.DynamicSupervisor]}
    @supervisor Bench.Horde

    def start(_nodes) do
      {:ok, _} = Application.ensure_all_started(:horde)
      options = [name: @supervisor, strategy: :one_for_one, members: :auto]
      child = Horde.DynamicSupervisor.child_spec(options)
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child)
      :ok
    end

    def ready?(nodes), do: length(Horde.Cluster.members(@supervisor)) == length(nodes)

    def start_child(child), do: Horde.DynamicSupervisor.start_child(@supervisor, child)

    # `count_children/1` would ask the other nodes, instead of reading this node's copy.
    def replicated,
      do: GenServer.call(@supervisor, :get_telemetry, :infinity).global_supervised_process_count

    def pids,
      do:
        for(
          {_id, pid, _, _} <- Horde.DynamicSupervisor.which_children(@supervisor),
          is_pid(pid),
          do: pid
        )
  end,
  defmodule Bench.Children.ProcessHub do
    @compile {:no_warn_undefined, [ProcessHub, ProcessHub.Future]}
    @hub :bench

    def start(_nodes) do
      {:ok, _} = Application.ensure_all_started(:process_hub)
      child = ProcessHub.child_spec(struct(ProcessHub, hub_id: @hub))
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child)
      :ok
    end

    def ready?(nodes), do: length(ProcessHub.nodes(@hub)) == length(nodes) - 1

    # Ids must be atoms or strings. By default, the call would not wait for the start.
    def start_child(child) do
      future = ProcessHub.start_child(@hub, %{child | id: "#{child.id}"}, awaitable: true)
      with %{status: :ok} = result <- ProcessHub.Future.await(future), do: {:ok, result}
    end

    def replicated, do: :ets.info(@hub, :size)
  end,
  defmodule Bench.Children.Global do
    def start(_nodes), do: :global.sync()
    def ready?(_nodes), do: true
    def name(id), do: {:global, id}
  end,
  defmodule Bench.Children.Callers do
    alias Bench.Children.Counter

    # Horde places a child by its specification without the id, so the arguments must differ too.
    def start_children(system, count),
      do: run(count, &system.start_child(%{id: &1, start: {Counter, :start_link, [&1]}}))

    def start_named(system, count),
      do: run(count, &GenServer.start(Counter, {&1, 0}, name: system.name(&1)))

    def count_named(system, count), do: Enum.count(1..count, &GenServer.whereis(system.name(&1)))

    def increment_all(system), do: Enum.each(system.pids(), &GenServer.call(&1, :increment))

    # Returns the time in microseconds.
    defp run(count, start) do
      callers = String.to_integer(System.get_env("CALLERS", "16"))
      caller = fn first -> Enum.each(first..count//callers, &({:ok, _} = start.(&1))) end

      {time, _} =
        :timer.tc(fn ->
          1..callers
          |> Enum.map(&Task.async(fn -> caller.(&1) end))
          |> Task.await_many(:infinity)
        end)

      time
    end
  end,
  defmodule Bench.Children.Steps do
    @ets_writes ~w(insert insert_new delete update_counter update_element match_delete)a

    # Starts the counters that `read/0` needs. They slow the node down.
    def count do
      for function <- ets_writes() ++ nifs(),
          do: :erlang.trace_pattern(function, true, [:call_count])

      counters = :counters.new(2, [])
      :persistent_term.put(__MODULE__, counters)
      :erlang.trace(:processes, true, [:send, :procs, tracer: spawn(fn -> trace(counters) end)])
    end

    def read do
      delivered = :erlang.trace_delivered(:all)
      receive do: ({:trace_delivered, :all, ^delivered} -> :ok)
      counters = :persistent_term.get(__MODULE__)
      {:ok, connections} = :net_kernel.nodes_info()

      [
        "signals between nodes": Enum.sum(for {_node, info} <- connections, do: info[:out]),
        "local messages": :counters.get(counters, 1),
        processes: :counters.get(counters, 2),
        "ETS writes": calls(ets_writes()) - Bench.Children.Counter.starts(),
        "NIF calls": calls(nifs()),
        reductions: elem(:erlang.statistics(:exact_reductions), 0) - tracer_reductions()
      ]
    end

    defp trace(counters) do
      receive do
        {:trace, _pid, :send, _message, to} when not is_tuple(to) ->
          if is_atom(to) or node(to) == node(), do: :counters.add(counters, 1, 1)

        {:trace, _pid, :spawn, _child, _call} ->
          :counters.add(counters, 2, 1)

        _other ->
          :ok
      end

      trace(counters)
    end

    defp tracer_reductions do
      {:tracer, tracer} = :erlang.trace_info(:new_processes, :tracer)
      elem(Process.info(tracer, :reductions), 1)
    end

    defp ets_writes,
      do:
        for(
          {name, arity} <- :ets.module_info(:exports),
          name in @ets_writes,
          do: {:ets, name, arity}
        )

    defp nifs,
      do:
        for({name, arity} <- Tiebeam.Native.module_info(:nifs), do: {Tiebeam.Native, name, arity})

    defp calls(functions),
      do:
        Enum.sum(
          for function <- functions, do: elem(:erlang.trace_info(function, :call_count), 1)
        )
  end
]
