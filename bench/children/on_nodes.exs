# The modules that run on the nodes. The script's value is their list.

[
  defmodule Bench.Children.Counter do
    use GenServer
    @behaviour Tiebeam.DynamicSupervisor

    def start_link(count), do: GenServer.start_link(__MODULE__, count)

    @impl GenServer
    def init(count), do: {:ok, count}

    @impl GenServer
    def handle_call(:increment, _from, count), do: {:reply, count + 1, count + 1}

    @impl Tiebeam.DynamicSupervisor
    def handoff(count), do: [count]
  end,
  defmodule Bench.Children.Tiebeam do
    @cluster Bench.Cluster
    @supervisor {@cluster, "bench"}

    def start(nodes) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      cluster = Tiebeam.child_spec(name: @cluster, voters: nodes)
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, cluster)
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child_spec())
      :ok
    end

    def stop, do: :supervisor.terminate_child(:kernel_safe_sup, child_spec().id)

    defp child_spec, do: Tiebeam.DynamicSupervisor.child_spec(cluster: @cluster, name: "bench")

    def ready?(nodes),
      do:
        Tiebeam.Ring.members(@supervisor) == Enum.sort(nodes) and
          not Tiebeam.Ring.rebalancing?(@supervisor)

    def start_child(child), do: Tiebeam.DynamicSupervisor.start_child(@supervisor, child)

    def pids,
      do: for({_id, pid} <- Tiebeam.DynamicSupervisor.children(@supervisor), is_pid(pid), do: pid)

    def name(id), do: {:via, Tiebeam.Registry, {@cluster, :strong, id}}

    def log_index, do: with({:ok, index} <- Tiebeam.KV.put(@cluster, "index", nil), do: index)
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

    def pids,
      do:
        for(
          {_id, pid, _, _} <- Horde.DynamicSupervisor.which_children(@supervisor),
          is_pid(pid),
          do: pid
        )
  end,
  defmodule Bench.Children.Global do
    def start(_nodes), do: :global.sync()
    def ready?(_nodes), do: true
    def name(id), do: {:global, id}
  end,
  defmodule Bench.Children.Callers do
    alias Bench.Children.Counter

    @callers 16

    def start_children(system, count),
      do: run(count, &system.start_child(%{id: &1, start: {Counter, :start_link, [0]}}))

    def start_named(system, count),
      do: run(count, &GenServer.start(Counter, 0, name: system.name(&1)))

    def increment_all(system), do: Enum.map(system.pids(), &GenServer.call(&1, :increment))

    # Returns the time in microseconds.
    defp run(count, start) do
      caller = fn first -> Enum.each(first..count//@callers, &({:ok, _} = start.(&1))) end

      {time, _} =
        :timer.tc(fn ->
          1..@callers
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
        "ETS writes": calls(ets_writes()),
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
