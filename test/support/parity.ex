defmodule Support.Parity do
  @moduledoc """
  Starts and stops the nodes of `test/parity`, in the cluster `Parity`.

  The caller is the only voter, so that no step of a test waits for an election. A callee is a map
  with at least `:node` and `:kind`.
  """

  import ExUnit.Assertions

  alias Support.OsProcess
  alias Support.Parity.Callee
  alias Tiebeam.Test

  # Together with the profile `:wan`, long enough that a loaded machine causes no failover.
  @session_seconds 10

  @doc "Starts the caller. With `:default`, it has the default timing in place of the patient one."
  def start_caller(timing \\ :patient) do
    caller = Test.start_node(prefix: "caller")
    Test.start_child(caller, cluster(caller, timing))
    caller
  end

  @doc """
  Starts a node that offers these features. Does not wait until it has joined. The options are
  `:timing`, as for the caller, and `:cut_off`, a node that it cannot dial.
  """
  def start_callee(caller, kind, features, options \\ [])

  def start_callee(caller, :beam, features, options) do
    children = [cluster(caller, options[:timing]) | Callee.children(features)]

    if cut_off = options[:cut_off] do
      callee = Test.start_node()
      Test.partition(callee, cut_off)
      Enum.each(children, &Test.start_child(callee, &1))
      callee
    else
      Test.start_node(children: children)
    end
  end

  def start_callee(caller, :rust, features, options) do
    node = Support.Net.name("rust")

    env = %{
      "ERL_EPMD_PORT" => "#{Test.Epmd.port()}",
      "TIEBEAM_EPMD" => "client",
      "TIEBEAM_NAME" => "#{node}",
      "TIEBEAM_COOKIE" => "#{caller.cookie}",
      "TIEBEAM_JOIN" => "#{caller.node}",
      "TIEBEAM_VOTERS" => "#{caller.node}"
    }

    patient = %{"TIEBEAM_PROFILE" => "wan", "TIEBEAM_SESSION_TTL" => "#{@session_seconds}"}
    env = if options[:timing] == :default, do: env, else: Map.merge(env, patient)
    env = Map.merge(env, silent_address(options[:cut_off]))

    command = {program(), Enum.map(features, &to_string/1), label: "#{node}", env: env}
    process = ExUnit.Callbacks.start_supervised!({OsProcess, command})
    assert {:ok, _} = OsProcess.await_line(process, ~r/^ready$/)
    %{node: node, kind: :rust, process: process}
  end

  defp silent_address(nil), do: %{}

  # The socket lasts as long as the test, and accepts nothing.
  defp silent_address(%{node: node}) do
    {:ok, socket} = :gen_tcp.listen(0, ip: {127, 0, 0, 1})
    {:ok, port} = :inet.port(socket)
    %{"TIEBEAM_ADDRESS" => "#{node}=127.0.0.1:#{port}"}
  end

  defp cluster(%{node: voter}, timing) do
    timing =
      if timing != :default, do: [profile: :wan, session_ttl: @session_seconds * 1_000], else: []

    {Tiebeam, [name: Parity, join: [voter], voters: [voter]] ++ timing}
  end

  defp program do
    path = Path.expand("debug/examples/test_callee", System.get_env("CARGO_TARGET_DIR", "target"))
    assert File.exists?(path), "there is no #{path}; run: cargo build --example test_callee"
    path
  end

  @doc "Starts a supervised child for each key. Only this depends on the callee's language."
  def start_children(caller, kind, keys) do
    start = %{beam: {Callee.Server, :start_link, [[]]}, rust: {:factory, "server", []}}

    for key <- keys do
      arguments = [{Parity, "supervisor"}, %{id: key, start: start[kind]}]
      assert {:ok, _pid} = on(caller, Tiebeam.DynamicSupervisor, :start_child, arguments)
    end
  end

  @doc "Stops a callee gracefully, and waits for its exit."
  def stop(%{kind: :beam} = callee), do: Test.stop_node(callee)

  def stop(%{kind: :rust, process: process}) do
    OsProcess.signal(process, :TERM)
    assert {0, _output} = OsProcess.await_exit(process, :infinity)
  end

  @doc "Like `stop/1`, but keeps the callee in its cleanup while `fun` runs."
  def stop(caller, callee, fun) do
    # The cleanup's call to this process ends when the process does.
    blocker = on(caller, :erlang, :spawn, [Process, :sleep, [:infinity]])
    :ok = on(caller, Tiebeam.Group, :join, [Parity, "cleanup", blocker])
    members = [{:tiebeam, callee.node}, {:members, :default, "cleanup"}, :infinity]
    await(fn -> assert on(caller, GenServer, :call, members) == [blocker] end)

    stopping = Task.async(fn -> stop(callee) end)
    await(fn -> assert {_, [_call]} = on(caller, Process, :info, [blocker, :messages]) end)
    fun.()
    on(caller, Process, :exit, [blocker, :kill])
    Task.await(stopping, :infinity)
  end

  def kill(%{kind: :beam} = callee), do: Test.kill_node(callee)
  def kill(%{kind: :rust, process: process}), do: OsProcess.kill(process)

  def on(caller, module, function, arguments),
    do: Test.call(caller, module, function, arguments, 300_000)

  @doc "Repeats assertions until they hold. After a minute, their failure is the test's."
  def await(assertions, deadline \\ System.monotonic_time(:second) + 60) do
    assertions.()
  rescue
    error in ExUnit.AssertionError ->
      if System.monotonic_time(:second) > deadline, do: reraise(error, __STACKTRACE__)
      Process.sleep(200)
      await(assertions, deadline)
  end

  @doc "Checks the features concurrently, and reports every one that fails."
  def each(features, check) do
    tasks = for feature <- features, do: Task.async(fn -> failures(feature, check) end)
    errors = tasks |> Task.await_many(:infinity) |> Enum.concat()
    if errors != [], do: raise(ExUnit.MultiError, errors: errors)
  end

  defp failures(feature, check) do
    check.(feature)
    []
  rescue
    error in ExUnit.AssertionError ->
      [{:error, %{error | message: "#{feature}: #{error.message}"}, __STACKTRACE__}]
  end
end
