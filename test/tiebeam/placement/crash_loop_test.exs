# Work that keeps failing, in the status, the checks and the metrics of its own node.
defmodule Tiebeam.Placement.CrashLoopTest do
  use Support.NodeCase

  import ExUnit.CaptureIO

  alias Tiebeam.{DynamicSupervisor, Metrics, Pool, Ring, Singleton, Status}
  alias Tiebeam.Plug.Health

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  defmodule Flaky do
    use GenServer

    def start_link(mode), do: GenServer.start_link(__MODULE__, mode)

    @impl true
    def init(mode) do
      case Agent.get(mode, & &1) do
        :refuse -> {:stop, :secret}
        :crash -> {:ok, Process.send_after(self(), :secret, 20)}
        {:finish, reason} -> {:ok, Process.send_after(self(), reason, 20)}
        :run -> {:ok, nil}
      end
    end

    @impl true
    def handle_info(reason, state), do: {:stop, reason, state}
  end

  defmodule FlakyRing do
    use Ring

    @impl true
    def on_own(_partition, _token, mode), do: Flaky.init(mode)

    @impl true
    def handle_call(_partition, _key, request, state), do: {:reply, request, state}

    @impl true
    def handle_info(_partition, :secret, _state), do: exit(:secret)
    def handle_info(_partition, reason, state), do: {:stop, reason, state}
  end

  setup do: Support.SingleVoter.start(@cluster)

  defp start_mode(mode), do: start_supervised!({Agent, fn -> mode end})

  defp spec(work, mode) do
    child = {Flaky, mode}

    {module, options} =
      case work do
        :strong -> {Singleton, child: child, cooldown: 10}
        :eventual -> {Singleton, child: child, cooldown: 10, consistency: :eventual}
        :spread -> {Pool, child: child}
        :replicas -> {Pool, child: child, replicas: 1}
        :ring -> {Ring, handler: {FlakyRing, mode}, partitions: 1}
      end

    {module, [cluster: @cluster, name: work, settle: 0] ++ options}
  end

  @kinds [eventual: :singleton, strong: :singleton, replicas: :pool, spread: :pool, ring: :ring]

  defp start_all(mode) do
    children = for {work, _kind} <- @kinds, do: spec(work, mode)
    start = {Supervisor, :start_link, [children, [strategy: :one_for_one, max_restarts: 1_000]]}
    start_supervised!(%{id: :work, start: start, type: :supervisor})
  end

  defp failing, do: Status.Inventory.truncate(Status.Inventory.scan(@cluster)).failing.list
  defp check(path), do: Health.answer(Health.init(cluster: @cluster), [path])

  defp assert_reported do
    expected = for {work, kind} <- @kinds, do: {kind, inspect(work), true, true}

    eventually(fn ->
      expected ==
        for row <- failing(), do: {row.kind, row.name, row.failures >= 3, row.reason =~ "secret"}
    end)

    eventually(fn -> Metrics.prometheus(@cluster) =~ ~r/^tiebeam_failing_work 5\b/m end)
    assert Metrics.prometheus(@cluster) =~ ~r/^tiebeam_failing_children 0\b/m
    assert {503, _type, text} = check("health")
    assert text =~ "ring :ring, singleton :eventual, singleton :strong"
    refute text =~ "secret"
    for path <- ["serving", "ready"], do: assert({200, _type, _text} = check(path))
    assert capture_io(fn -> Status.print(@cluster) end) =~ ~r/^:strong +singleton .* :secret$/m
  end

  defp assert_cleared do
    eventually(fn -> failing() == [] end)
    assert {200, _type, _text} = check("health")
  end

  test "work that fails to start is reported until it starts" do
    mode = start_mode(:refuse)
    start_all(mode)
    assert_reported()
    Agent.update(mode, fn _mode -> :run end)
    assert_cleared()
  end

  test "work that crashes after each start is reported until it is stopped" do
    start_all(start_mode(:crash))
    assert_reported()
    stop_supervised!(:work)
    assert_cleared()
  end

  @tag :extended
  test "the count outlasts a pool's restart, and a stable run ends the report" do
    mode = start_mode(:crash)
    start_all(mode)
    eventually(fn -> Enum.count(failing(), &(&1.kind == :pool and &1.failures > 4)) == 2 end)
    Agent.update(mode, fn _mode -> :run end)
    assert_cleared()
  end

  for reason <- [:normal, :shutdown, {:shutdown, :done}], {work, kind} <- @kinds do
    # Pools and rings back off between their starts.
    if kind != :singleton, do: @tag(:extended)

    test "#{work} work that stops with #{inspect(reason)} is not failing" do
      test = self()
      mode = start_mode({:finish, unquote(reason)})
      {module, options} = spec(unquote(work), mode)
      options = if module == Singleton, do: options, else: [max_restarts: 1_000] ++ options
      :ok = :sys.install(mode, {fn _, event, _ -> send(test, elem(event, 0)) end, nil})
      start_supervised!({module, options})
      for _start <- 1..5, do: assert_receive(:in)
      assert failing() == []
    end
  end

  defp start_singleton(child) do
    test = self()
    options = [cluster: @cluster, name: :job, child: child, cooldown: 10]
    start_supervised!({Singleton, [on_passive: &send(test, &1)] ++ options})
  end

  test "a command with status 0 is not failing" do
    start_singleton({Tiebeam.Command, run: "exit 0"})
    for _run <- 1..5, do: assert_receive({:exit, {:shutdown, {:exited, 0}}})
    assert failing() == []
  end

  test "a command with another status is failing" do
    start_singleton({Tiebeam.Command, run: "exit 3"})
    eventually(fn -> failing() != [] end)
  end

  test "a supervisor that gives up is failing" do
    arguments = [[{Flaky, start_mode(:crash)}], [strategy: :one_for_one, max_restarts: 0]]
    start_singleton(%{id: :tree, start: {Supervisor, :start_link, arguments}, type: :supervisor})
    eventually(fn -> match?([%{reason: "shutdown"}], failing()) end)
  end

  test "a singleton that keeps shutting down with an error is failing" do
    start_singleton({Flaky, start_mode({:finish, {:shutdown, :econnrefused}})})
    eventually(fn -> match?([%{reason: "shutdown: " <> _}], failing()) end)
  end

  test "a child within its restart limit is failing, whatever the bytes of its reason" do
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "jobs", max_restarts: 1_000})
    reason = {%RuntimeError{message: <<"M", 252, "ller">>}, [{Flaky, :init, 1, []}]}
    child = %{id: 1, start: {Flaky, :start_link, [start_mode({:finish, reason})]}}
    assert {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "jobs"}, child)
    assert eventually(fn -> List.first(failing()) end).reason =~ ~S"M\xFCller"
    assert [%{title: "1 child failing"}] = Status.read(@cluster).problems
  end

  test "a start that fails with a clean reason is failing" do
    start_singleton(%{id: :job, start: {Function, :identity, [{:error, {:shutdown, :done}}]}})
    eventually(fn -> failing() != [] end)
  end

  test "a child's count includes the crashes before it is listed" do
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "jobs", max_restarts: 1})
    child = %{id: 1, start: {Flaky, :start_link, [start_mode(:crash)]}}
    assert {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "jobs"}, child)
    row = eventually(fn -> List.first(failing()) end)
    assert %{kind: :child, name: ~s("jobs"), supervisor: ~s("jobs"), id: "1"} = row
    assert row.failures >= 2
  end
end
