# `bin/bench calls`: how long NIF calls occupy a scheduler when the state is large.
#
# COUNT is the number of keys and names (default 100,000). Calls from the cluster server and its
# disk writer are traced, which adds 1 to 2 µs each. CLOCK=cpu measures the scheduler thread's CPU
# time, which excludes preemption. It omits calls that change scheduler, as all dirty calls do.
#
# The last line is a baseline: OTP's crypto NIF hashes the same bytes repeatedly, so its longest
# call shows the machine's noise.

Code.require_file("../support/peer.exs", __DIR__)

{:module, probe, code, _} =
  defmodule Bench.Probe do
    @moduledoc false
    # Runs on the nodes that are measured.

    alias Tiebeam.{KV, Native, Registry}

    @writers 64

    # These run on dirty schedulers, so they block no other process.
    @dirty [:new, :step, :close, :store_open, :store_write, :store_close]

    def start(clock) do
      :ok = :code.ensure_modules_loaded([Native, :crypto])
      tracer = spawn(fn -> trace(%{}, []) end)

      for functions <- [{Native, :_, :_}, {:crypto, :hash, 2}],
          do: :erlang.trace_pattern(functions, [{:_, [], [{:return_trace}]}], [])

      stamps = if clock == "cpu", do: [:timestamp, :cpu_timestamp], else: [:monotonic_timestamp]
      :erlang.trace(:all, true, [:call, :scheduler_id, {:tracer, tracer} | stamps])
      tracer
    end

    def stop(tracer) do
      :erlang.trace(:all, false, [:call])
      monitor = Process.monitor(tracer)
      send(tracer, {:stop, self()})

      receive do
        {:calls, ^tracer, calls} -> calls
        {:DOWN, ^monitor, :process, _tracer, reason} -> exit({:tracer, reason})
      end
    end

    defp trace(open, calls) do
      receive do
        {:trace_ts, pid, :call, {_module, function, _arguments}, scheduler, at} ->
          trace(Map.put(open, pid, {function, scheduler, at}), calls)

        {:trace_ts, pid, :return_from, _function, _answer, scheduler, at}
        when is_map_key(open, pid) ->
          {{function, first, since}, open} = Map.pop!(open, pid)
          dirty? = function in @dirty

          cond do
            is_integer(at) -> trace(open, [{dirty?, function, nanoseconds(at - since)} | calls])
            dirty? or scheduler != first -> trace(open, calls)
            true -> trace(open, [{false, function, 1000 * :timer.now_diff(at, since)} | calls])
          end

        # The call began before this tracer did.
        {:trace_ts, _pid, :return_from, _function, _answer, _scheduler, _at} ->
          trace(open, calls)

        {:stop, caller} ->
          send(caller, {:calls, self(), calls})
      end
    end

    defp nanoseconds(native), do: :erlang.convert_time_unit(native, :native, :nanosecond)

    def put(cluster, count) do
      each(count, fn number ->
        {:ok, _} = KV.put(cluster, "key:#{number}", String.duplicate("v", 64))
      end)
    end

    def register(cluster, count) do
      {pid, _} = spawn_monitor(fn -> Process.sleep(:infinity) end)
      each(count, fn number -> :ok = Registry.register(cluster, {:name, number}, pid) end)
    end

    def hash(count) do
      bytes = :binary.copy("v", 16_000)
      Enum.each(1..count, fn _ -> :crypto.hash(:md5, bytes) end)
    end

    defp each(count, work) do
      1..@writers
      |> Enum.map(fn writer ->
        Task.async(fn -> for n <- writer..count//@writers, do: work.(n) end)
      end)
      |> Task.await_many(:infinity)

      :ok
    end
  end

defmodule Bench.Calls do
  @cluster Bench.Cluster
  @code {probe, code}

  def run do
    count = "COUNT" |> System.get_env("100000") |> String.to_integer()
    IO.puts("#{count} keys and names; columns: calls, p99.9 ms, max ms, calls over 1 ms")
    directory = Path.join(System.tmp_dir!(), "tiebeam_calls_#{System.pid()}")
    [a, b] = for n <- 1..2, do: start(n)
    voters = [elem(a, 1)]

    options = fn n ->
      [name: @cluster, voters: voters, join: voters, data_dir: Path.join(directory, "#{n}")]
    end

    try do
      phase("node start", a, fn -> join(a, options.(1)) end)
      phase("key writes", a, fn -> on(a, Bench.Probe, :put, [@cluster, count]) end)
      phase("node stop", a, fn -> leave(a) end)
      phase("node restart", a, fn -> join(a, options.(1)) end)

      phase("learner catch-up", b, fn ->
        join(b, options.(2))
        same(a, b, &keys/1)
      end)

      phase("name registration", a, fn -> on(a, Bench.Probe, :register, [@cluster, count]) end)
      same(a, b, &names/1)

      phase("name cleanup", b, fn ->
        leave(a)
        await(fn -> names(b) == 0 end)
      end)

      phase("baseline: crypto hashes", a, fn -> on(a, Bench.Probe, :hash, [count]) end)
    after
      File.rm_rf(directory)
    end
  end

  defp start(n) do
    {peer, node} = Bench.Peer.start("calls#{n}")
    {module, code} = @code
    {:module, _} = :erpc.call(node, :code, :load_binary, [module, ~c"probe", code])
    {:ok, _} = :erpc.call(node, Application, :ensure_all_started, [:tiebeam])
    {peer, node}
  end

  defp on({_peer, node}, module, function, arguments),
    do: :erpc.call(node, module, function, arguments, :infinity)

  defp join(at, options) do
    {:ok, _} = on(at, :supervisor, :start_child, [:kernel_safe_sup, Tiebeam.child_spec(options)])
    await(fn -> match?({:ok, _, _}, on(at, Tiebeam.Leader, :leader, [@cluster])) end)
  end

  defp leave(at) do
    :ok = on(at, :supervisor, :terminate_child, [:kernel_safe_sup, {Tiebeam, @cluster}])
    :ok = on(at, :supervisor, :delete_child, [:kernel_safe_sup, {Tiebeam, @cluster}])
  end

  defp same(a, b, count), do: await(fn -> count.(a) == count.(b) end)

  defp keys(at), do: on(at, :ets, :info, [on(at, Tiebeam.Table, :raft_of, [@cluster]), :size])
  defp names(at), do: on(at, Tiebeam.Registry, :count, [@cluster])

  defp await(fun), do: fun.() || (Process.sleep(50) && await(fun))

  defp phase(what, at, work) do
    tracer = on(at, Bench.Probe, :start, [System.get_env("CLOCK", "wall")])
    work.()
    calls = on(at, Bench.Probe, :stop, [tracer])
    {dirty, normal} = Enum.split_with(calls, &elem(&1, 0))

    IO.puts(
      "#{String.pad_trailing(what, 24)} normal: #{report(normal)}   dirty: #{report(dirty)}"
    )
  end

  defp report([]), do: "none"

  defp report(calls) do
    calls = Enum.sort_by(calls, &elem(&1, 2))
    {_, _, p999} = Enum.at(calls, floor(length(calls) * 0.999))
    {_, function, longest} = List.last(calls)
    over = Enum.count(calls, &(elem(&1, 2) > 1_000_000))
    "#{length(calls)} calls, #{ms(p999)}, #{ms(longest)} (#{function}), #{over}"
  end

  defp ms(nanoseconds), do: :erlang.float_to_binary(nanoseconds / 1.0e6, decimals: 3)
end

Bench.Calls.run()
