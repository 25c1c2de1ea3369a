# What a sender or caller learns of a failure or a mistake. `tests/node/results.rs` of
# `tiebeam_node` is the Rust counterpart.
defmodule Tiebeam.ResultsTest do
  use Support.NodeCase

  import Support.Notices, only: [capture_log: 1]

  alias Tiebeam.{DynamicSupervisor, Group, Outbox, Pool, Registry, Ring, Singleton}

  @cluster MyApp.Cluster

  # Calls itself in `init/1` if it is given a kind, and replies with each request.
  defmodule Server do
    use GenServer

    def start_link(argument), do: GenServer.start_link(__MODULE__, argument)

    @impl true
    def init(nil), do: {:ok, nil}

    def init({kind, work, test}) do
      call = fn -> Tiebeam.ResultsTest.call(kind, work, :hello, 30_000) end
      Task.start_link(fn -> send(test, {:task, kind, call.()}) end)
      send(test, {:init, kind, call.()})
      {:ok, nil}
    end

    @impl true
    def handle_call(request, _from, state), do: {:reply, request, state}
  end

  defmodule Handler do
    use Tiebeam.Ring

    @impl true
    def handle_call(_partition, _key, request, state), do: {:reply, request, state}
  end

  setup_all do: Support.SingleVoter.start(@cluster)

  setup context do
    eventually(fn -> Tiebeam.Table.Readiness.get(@cluster) == :ready end)
    %{work: {@cluster, Atom.to_string(context.test)}}
  end

  def call(Ring, work, request, timeout), do: Ring.call(work, 1, request, timeout)

  def call(DynamicSupervisor, work, request, timeout),
    do: DynamicSupervisor.call(work, 1, request, timeout)

  def call(kind, work, request, timeout), do: kind.call(work, request, timeout)

  defp start(kind, {cluster, name} = work, argument \\ nil) do
    options =
      case kind do
        Ring -> [partitions: 1, handler: Handler]
        DynamicSupervisor -> []
        _other -> [child: {Server, argument}]
      end

    start_supervised!({kind, [cluster: cluster, name: name, settle: 0] ++ options}, id: kind)
    child = %{id: 1, start: {Server, :start_link, [argument]}}

    if kind == DynamicSupervisor,
      do: {:ok, _pid} = DynamicSupervisor.start_child(work, child, 30_000)
  end

  test "known failures are errors", %{work: work} do
    start_supervised!({Outbox, cluster: @cluster})
    oversized = :binary.copy("x", 64 * 1024 * 1024)

    for {result, reason} <- [
          {Ring.cast(work, 1, :hello), :no_owner},
          {Ring.call_partition(work, 0, :hello, 10), :no_owner},
          {Ring.call_all(work, :hello, 10), :no_owner},
          {Pool.cast(work, :hello), :no_worker},
          {Singleton.cast(work, :hello, 10), :unavailable},
          {DynamicSupervisor.cast(work, 1, :hello, 10), :unavailable},
          {DynamicSupervisor.terminate_child(work, 1, 10), :no_owner},
          {Outbox.send(@cluster, "till", oversized), :too_long}
        ] do
      assert {:error, actual} = result
      assert reason == if(is_tuple(actual), do: elem(actual, 0), else: actual)
    end

    assert {:badarg, _details} = catch_exit(Registry.send({@cluster, "nobody"}, :hello))
    assert {:badarg, _details} = catch_exit(Singleton.send(work, :hello))
  end

  @rejections [{:error, {:bad_request, "text"}}, {:error, {:"$tiebeam_version", {"a", 1}, nil}}]

  test "a member's rejection is an error" do
    member = start_supervised!({Server, nil})
    :ok = Group.join(@cluster, "all", member)
    for error <- @rejections, do: assert(Group.call(@cluster, "all", error) == [{member, error}])
  end

  for {kind, outage} <- [
        {Ring, :no_owner},
        {Pool, :no_worker},
        {Singleton, :unavailable},
        {DynamicSupervisor, :unavailable}
      ] do
    test "#{inspect(kind)} logs an unknown name, and tells a rejection from an outage", %{
      work: work
    } do
      outage = fn -> assert call(unquote(kind), work, :hello, 10) == {:error, unquote(outage)} end
      hint = ~r/has run the [a-z ]+ "#{elem(work, 1)}"/
      assert [_once] = Regex.scan(hint, capture_log(fn -> for _ <- 1..2, do: outage.() end))
      start(unquote(kind), work)
      for error <- @rejections, do: assert(call(unquote(kind), work, error, 30_000) == error)
      stop_supervised!(unquote(kind))
      outage.()
    end
  end

  test "calls by partition fail like calls by key", %{work: work} do
    start(Ring, work)
    assert Ring.call_partition(work, 1, :hello, 30_000) == {:error, :no_such_partition}
    calls = [&Ring.call_partition(work, 0, &1, &2), &Ring.call_all(work, &1, &2)]
    for call <- calls, error <- @rejections, do: assert(call.(error, 30_000) == error)
    stop_supervised!(Ring)
    for call <- calls, do: assert(call.(:hello, 10) == {:error, :no_owner})
  end

  for kind <- [Pool, Singleton, DynamicSupervisor] do
    test "a child of #{inspect(kind)} cannot call itself in init/1, but its task can", %{
      work: work
    } do
      start(unquote(kind), work, {unquote(kind), work, self()})
      assert_receive {:init, unquote(kind), {:error, :calling_self}}
      assert_receive {:task, unquote(kind), {:ok, :hello}}
    end
  end

  test "a ring's handler with both arities of handle_call does not compile" do
    four = "def handle_call(_, _, :get, state), do: {:reply, :ok, state}"
    five = "def handle_call(_, _, :put, _from, state), do: {:noreply, state}"

    for clauses <- [[four, five], [five, four]] do
      code =
        Enum.join(
          ["defmodule Tiebeam.ResultsTest.Both do", "use Tiebeam.Ring"] ++ clauses ++ ["end"],
          "\n"
        )

      assert_raise CompileError, ~r"both handle_call/4 and handle_call/5", fn ->
        Code.compile_string(code)
      end
    end
  end
end
