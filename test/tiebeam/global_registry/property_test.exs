# Runs random operations against Elixir's `Registry` and `Tiebeam.GlobalRegistry`, and compares
# every result, every message to listeners, and the links of the callers.
defmodule Tiebeam.GlobalRegistry.PropertyTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.GlobalRegistry

  @moduletag :extended

  @cluster MyApp.Cluster
  @registries [{Registry, Local}, {GlobalRegistry, Global}]
  @runs if System.get_env("TIEBEAM_FULL") == "1", do: 25, else: 1
  @operations 2_000

  # `Registry.unregister/2` treats these keys as patterns, and loses track of other keys.
  @mishandled [{:_, :"$1"}, %{}, %{a: 1}]

  @values [nil, 1, 1.0, 2, :_, {1, :a}, {2, :a}, {2, :b}, %{n: 1}, {:"$tiebeam_values", [1, 2]}]

  @patterns [
    {:_, []},
    {1, []},
    {{:_, :a}, []},
    {%{}, []},
    {:"$1", [{:is_number, :"$1"}]},
    {{:"$1", :_}, [{:>, :"$1", 1}]}
  ]

  for keys <- [:unique, :duplicate] do
    test "#{keys} keys behave as in Registry" do
      start_supervised!({Tiebeam, name: @cluster})
      Process.register(self(), Listener)
      for run <- 1..@runs, do: run(unquote(keys), run)
    end
  end

  defp run(kind, run) do
    seed = ExUnit.configuration()[:seed]
    :rand.seed(:exsss, {seed, run, 0})
    options = [keys: kind, listeners: [Listener], meta: [a: :initial]]
    start_supervised!({Registry, [name: Local] ++ options})
    start_supervised!({GlobalRegistry, [name: Global, cluster: @cluster] ++ options})
    keys = Enum.take_random(Support.Keys.all() -- @mishandled, 8)

    workers =
      Enum.reduce(1..@operations, Enum.map(1..4, fn _ -> start_worker() end), fn step, workers ->
        worker = Enum.random(workers)
        operation = operation(keys, workers)
        [expected, actual] = for registry <- @registries, do: observe(worker, registry, operation)

        assert actual === expected,
               "run #{run}, step #{step}: #{inspect(operation)} gave #{inspect(actual)} instead of " <>
                 "#{inspect(expected)}; replay with `mix test #{__ENV__.file} --seed #{seed}`"

        if :rand.uniform(100) == 1,
          do: [start_worker() | stop_worker(workers, worker)],
          else: workers
      end)

    Enum.reduce(workers, workers, &stop_worker(&2, &1))
    assert GlobalRegistry.count(Global) == 0
    Enum.each([Local, Global], &stop_supervised!/1)
  end

  defp operation(keys, workers) do
    {key, value, pid} = {Enum.random(keys), Enum.random(@values), Enum.random(workers)}
    {pattern, guards} = Enum.random(@patterns)
    meta_key = Enum.random([:a, :b, {:c, 1}, {:c, 1.0}])

    Enum.random(
      List.duplicate({:register, [key, value]}, 3) ++
        [
          {:unregister, [key]},
          {:unregister_match, [key, pattern, guards]},
          {:update_value, [key, &if(&1 === value, do: 2, else: value)]},
          {:lookup, [key]},
          {:match, [key, pattern, guards]},
          {:count_match, [key, pattern, guards]},
          {:keys, [pid]},
          {:values, [key, pid]},
          {:count, []},
          {:select, [spec(key, pid, pattern, guards)]},
          {:count_select, [spec(key, pid, pattern, guards)]},
          {:dispatch,
           [key, Enum.random([&dispatched(&1, :fun), {__MODULE__, :dispatched, [:mfa]}])]},
          {:meta, [meta_key]},
          {:put_meta, [meta_key, value]},
          {:delete_meta, [meta_key]},
          {:via, :whereis_name, Enum.random([{key}, {key, value}]), []},
          {:via, :register_name, Enum.random([{key}, {key, value}]), [:self]},
          {:via, :unregister_name, {key}, []}
        ]
    )
  end

  defp spec(key, pid, pattern, guards) do
    for _clause <- 1..:rand.uniform(2) do
      head = {Enum.random([:"$2", :"$2", key]), Enum.random([:_, pid]), pattern}
      {head, guards, [Enum.random([true, true, :"$_", :"$$", {{:found, {:element, 2, :"$_"}}}])]}
    end
  end

  def dispatched(entries, tag), do: Process.put(:dispatched, {tag, unordered(entries)})

  # Returns everything that an operation does, in a form that is the same for both registries.
  defp observe(worker, {_module, name} = registry, operation) do
    {result, dispatched, links} = Agent.get(worker, fn nil -> execute(registry, operation) end)
    {result, dispatched, owner(registry) in links, notifications(name)}
  end

  defp execute(registry, operation) do
    result =
      try do
        case call(registry, operation) do
          {:ok, pid} when is_pid(pid) -> {:ok, pid == owner(registry)}
          entries when elem(operation, 0) == :lookup -> entries
          list when is_list(list) -> unordered(list)
          other -> other
        end
      rescue
        error -> {:raised, error.__struct__}
      end

    {result, Process.delete(:dispatched), elem(Process.info(self(), :links), 1)}
  end

  defp call({module, name}, {function, arguments}),
    do: apply(module, function, [name | arguments])

  defp call({module, name}, {:via, function, via, arguments}),
    do:
      apply(module, function, [
        Tuple.insert_at(via, 0, name) | Enum.map(arguments, fn :self -> self() end)
      ])

  defp owner({Registry, name}), do: Process.whereis(Module.concat(name, PIDPartition0))
  defp owner({GlobalRegistry, name}), do: Process.whereis(name)

  # Sorting would leave 1 and 1.0 in their order.
  defp unordered(list), do: Enum.frequencies(list)

  defp notifications(name) do
    receive do
      message when elem(message, 1) == name -> [Tuple.delete_at(message, 1) | notifications(name)]
    after
      0 -> []
    end
  end

  defp start_worker do
    {:ok, worker} = Agent.start_link(fn -> nil end)
    worker
  end

  # Both registries remove the entries of a process a moment after its exit.
  defp stop_worker(workers, worker) do
    Agent.stop(worker)
    spec = [{{:_, worker, :_}, [], [true]}]
    all = [{{:_, :_, :_}, [], [true]}]

    for {module, name} <- @registries do
      eventually(fn ->
        module.select(name, spec) == [] and module.count(name) == length(module.select(name, all))
      end)
    end

    :sys.get_state(:tiebeam)
    List.delete(workers, worker)
  end
end
