# Calls to children, singletons and pools are retried exactly when they were not handled.
defmodule Tiebeam.Placement.GateTest do
  use Support.NodeCase

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Pool, Singleton}

  @cluster __MODULE__.Cluster
  @name {@cluster, "n"}
  @moduletag :capture_log

  setup_all do: Support.SingleVoter.start(@cluster)

  defp start(:child) do
    start_supervised!(
      {DynamicSupervisor, cluster: @cluster, name: "n", consistency: :eventual, settle: 0},
      id: :host
    )
  end

  defp start(:singleton),
    do:
      start_supervised!(
        {Singleton, cluster: @cluster, name: "n", child: {Counter, 1}, cooldown: 0},
        id: :host
      )

  defp start(:pool),
    do: start_supervised!({Pool, cluster: @cluster, name: "n", child: {Counter, 1}}, id: :host)

  @options [timeout: 30_000]

  defp call(:child, request),
    do:
      DynamicSupervisor.call(
        @name,
        1,
        request,
        [start: Counter.spec(1, restart: :transient)] ++ @options
      )

  defp call(:singleton, request), do: Singleton.call(@name, request, @options)
  defp call(:pool, request), do: Pool.call(@name, request, @options)

  defp server(kind) do
    {:ok, pid} = call(kind, {:run, fn _from, state -> {:reply, self(), state} end})
    pid
  end

  # Blocks the server, then makes it return `result` with a call in its mailbox.
  defp queue_call(kind, result) do
    {pid, test} = {server(kind), self()}

    block = fn state ->
      send(test, :blocked)
      receive do: (:go -> result.(state))
    end

    send(pid, {:run, block})
    assert_receive :blocked
    call = Task.async(fn -> call(kind, :up) end)
    # The call follows a system message.
    eventually(fn -> Process.info(pid, :message_queue_len) == {:message_queue_len, 2} end)
    send(pid, :go)
    Task.await(call, 30_000)
  end

  for kind <- [:child, :singleton, :pool] do
    describe "#{kind}:" do
      setup do
        start(unquote(kind))
        %{kind: unquote(kind)}
      end

      test "a queued call is retried on the next server", %{kind: kind} do
        assert queue_call(kind, &{:stop, :normal, &1}) == {:ok, 1}
        assert queue_call(kind, fn _state -> exit(:crash) end) == {:ok, 1}
      end

      test "a received call is never retried", %{kind: kind} do
        test = self()

        for reason <- [:normal, :shutdown] do
          stop = fn _from, state ->
            send(test, :handled)
            {:stop, reason, state}
          end

          assert call(kind, {:run, stop}) == {:error, {:down, reason}}
          assert_received :handled
          refute_received :handled
        end
      end

      test "turning debugging off changes no retry", %{kind: kind} do
        test = self()
        :sys.no_debug(server(kind))

        crash = fn _from, _state ->
          send(test, :handled)
          exit(:crash)
        end

        assert call(kind, {:run, crash}) == {:error, {:down, :crash}}
        assert_received :handled
        refute_received :handled
      end

      test "a graceful stop waits for deferred replies", %{kind: kind} do
        test = self()

        defer = fn {caller, _tag} = from, state ->
          send(test, {:deferred, caller})

          Process.send_after(
            self(),
            {:run, &(GenServer.reply(from, :late) && {:noreply, &1})},
            100
          )

          {:noreply, state}
        end

        %{pid: caller} = call = Task.async(fn -> call(kind, {:run, defer}) end)
        assert_receive {:deferred, ^caller}
        stop_supervised!(:host)
        assert Task.await(call) == {:ok, :late}
      end
    end
  end

  # Reports each cast that it handles. `terminate/2` waits for `:go`.
  defmodule Idler do
    use GenServer

    def start_link(test), do: GenServer.start_link(__MODULE__, test)
    def init(test), do: {:ok, test}
    def handle_cast({:stop, reason}, test), do: {:stop, reason, test}
    def handle_cast(number, test), do: send(test, {:handled, number}) && {:noreply, test}

    def terminate(_reason, test) do
      send(test, {:terminating, self()})
      receive do: (:go -> :ok)
    end
  end

  for consistency <- [:strong, :eventual], restart <- [:permanent, :transient, :temporary] do
    describe "casts to a terminating #{restart} child, #{consistency}:" do
      setup do
        options = [cluster: @cluster, name: "#{System.unique_integer()}", settle: 0]
        spec = {DynamicSupervisor, [consistency: unquote(consistency)] ++ options}
        start_supervised!(spec, id: :host)
        supervisor = {@cluster, options[:name]}
        start = [start: Supervisor.child_spec({Idler, self()}, restart: unquote(restart))]

        %{
          supervisor: supervisor,
          cast: &(:ok = DynamicSupervisor.cast(supervisor, 1, &1, start ++ @options))
        }
      end

      test "are handled once and in order, also in a stop", %{cast: cast} do
        for reason <- [:normal, :shutdown, {:shutdown, :idle}, :normal] do
          cast.({:stop, reason})
          assert_receive {:terminating, pid}
          Enum.each(1..3, cast)
          send(pid, :go)
          Enum.each(4..50, cast)
          assert handled(50) == Enum.to_list(1..50)
        end

        cast.({:stop, :normal})
        assert_receive {:terminating, pid}
        Enum.each(1..3, cast)
        {:parent, runner} = Process.info(pid, :parent)

        spawn_link(fn ->
          eventually(fn -> :sys.get_state(runner).release end)
          send(pid, :go)
        end)

        stop_supervised!(:host)
        assert handled(3) == [1, 2, 3]
        refute_received {:handled, _number}
      end

      if restart == :transient do
        test "start no finished child without :start", %{supervisor: supervisor, cast: cast} do
          cast.({:stop, :normal})
          assert_receive {:terminating, pid}
          assert DynamicSupervisor.cast(supervisor, 1, 1) == :ok
          send(pid, :go)
          eventually(fn -> DynamicSupervisor.count_children(supervisor).specs == 0 end)
          refute_received {:handled, _number}
        end
      end
    end
  end

  defp handled(count) do
    for _cast <- 1..count do
      assert_receive {:handled, number}
      number
    end
  end

  test "casts wait for the process" do
    cast = Task.async(fn -> Singleton.cast(@name, :up, @options) end)
    start(:singleton)
    assert Task.await(cast, 30_000) == :ok
    assert call(:singleton, :get) == {:ok, 1}
  end

  test "errors distinguish undelivered from possibly handled requests" do
    assert Singleton.call(@name, :get, timeout: 10) == {:error, :unavailable}
    assert DynamicSupervisor.call(@name, 1, :get, timeout: 10) == {:error, :unavailable}
    start(:child)
    assert DynamicSupervisor.cast(@name, 1, :up, @options) == {:error, :not_found}
    refused = %{start: {Function, :identity, [{:error, :no}]}}
    assert DynamicSupervisor.call(@name, 1, :get, start: refused) == {:error, {:not_started, :no}}

    assert DynamicSupervisor.cast(@name, 1, :up, start: {Counter, 1}) == :ok
    assert DynamicSupervisor.call(@name, 1, :get) == {:ok, 1}
    silent = {:run, fn _from, state -> {:noreply, state} end}
    assert DynamicSupervisor.call(@name, 1, silent, timeout: 50) == {:error, :timeout}
    assert DynamicSupervisor.terminate_child(@name, 1) == :ok
  end

  defmodule Machine do
    @moduledoc false
    @behaviour :gen_statem

    def start_link, do: :gen_statem.start_link(__MODULE__, nil, [])

    @impl true
    def callback_mode, do: :handle_event_function

    @impl true
    def init(nil), do: {:ok, :idle, nil}

    @impl true
    def handle_event({:call, from}, :ping, _state, _data),
      do: {:keep_state_and_data, {:reply, from, :pong}}

    def handle_event({:call, _from}, :stop, _state, _data), do: :stop
  end

  test "state machines and agents support gates" do
    start(:child)
    machine = [start: %{start: {Machine, :start_link, []}, restart: :transient}] ++ @options
    assert DynamicSupervisor.call(@name, 1, :ping, machine) == {:ok, :pong}
    assert DynamicSupervisor.call(@name, 1, :stop, machine) == {:error, {:down, :normal}}

    agent = [start: %{start: {Agent, :start_link, [Map, :new, []]}}] ++ @options
    assert DynamicSupervisor.call(@name, 2, {:get, &map_size/1}, agent) == {:ok, 0}
    {:parent, runner} = Process.info(DynamicSupervisor.whereis(@name, 2), :parent)
    assert :sys.get_state(runner).gate.observable?
  end
end
