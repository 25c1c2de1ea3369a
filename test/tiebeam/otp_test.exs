# The details of OTP that `Tiebeam.OTP` depends on, on whichever release runs the tests.
defmodule Tiebeam.OTPTest do
  use Support.NodeCase, async: true

  import Tiebeam.OTP, only: :macros

  alias Support.{Beam, BeamMember, Net}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.OTP

  defmodule Machine do
    @behaviour :gen_statem
    def callback_mode, do: :handle_event_function
    def init(nil), do: {:ok, :idle, nil}
    def handle_event({:call, from}, :get, _, _), do: {:keep_state_and_data, {:reply, from, 0}}
  end

  defp servers do
    {:ok, machine} = :gen_statem.start_link(Machine, nil, [])
    [start_supervised!({Counter, 1}), machine]
  end

  defmodule Top do
    use GenServer
    def init(state), do: {:ok, state}
    def format_status(_reason, [_dictionary, state]), do: OTP.supervisor_status(Top, state)
  end

  test "a status names the callback module of a supervisor" do
    {:ok, top} = GenServer.start_link(Top, nil)
    assert :supervisor.get_callback_module(top) == Top
  end

  test "servers take calls, and reply to an alias" do
    for server <- servers() do
      alias = :erlang.alias()
      tag = [alias_tag(alias) | 1]
      send(server, gen_call({server, tag}, :get))
      assert_receive {^tag, 0}
    end
  end

  test "servers take casts" do
    server = start_supervised!({Counter, 1})
    send(server, gen_cast(:up))
    assert OTP.take_state(server) == {1, 1}
  end

  test "an acknowledgement keeps its place between calls" do
    for server <- servers() do
      send(server, gen_call({self(), :before}, :get))
      OTP.request_ack(server, :ack)
      send(server, gen_call({self(), :after}, :get))
      OTP.sync(server)
      assert for(_ <- 1..3, do: receive(do: ({tag, _reply} -> tag))) == [:before, :ack, :after]
    end
  end

  test "a blocked server handles no message, and exits with the caller" do
    for server <- servers() do
      Process.unlink(server)
      {:ok, caller} = Agent.start_link(fn -> OTP.block(server) end)
      request = :gen_server.send_request(server, :get)
      Agent.stop(caller)
      assert :gen_server.receive_response(request, 30_000) == {:error, {:killed, server}}
    end
  end

  test "a busy supervisor can be made to ignore a child's exit" do
    for module <- [Supervisor, DynamicSupervisor] do
      options = [strategy: :one_for_one, max_restarts: 0]
      arguments = if module == Supervisor, do: [[], options], else: [options]
      {:ok, supervisor} = apply(module, :start_link, arguments)
      {:ok, child} = module.start_child(supervisor, {Agent, &Map.new/0})
      block = fn -> receive do: (:go -> :ignore) end
      slow = %{id: :slow, start: {:erlang, :apply, [block, []]}, restart: :temporary}
      start = Task.async(fn -> module.start_child(supervisor, slow) end)

      eventually(fn ->
        match?({_, {__MODULE__, _, _}}, Process.info(supervisor, :current_function))
      end)

      OTP.request_unlink(supervisor, child)
      Tiebeam.Descendants.kill_and_wait(child)
      send(supervisor, :go)
      Task.await(start, 30_000)
      assert [{_id, ^child, _type, _modules}] = module.which_children(supervisor)
      assert_received {:unlinked, ^child, spec}

      assert spec[:start] ==
               if(module == DynamicSupervisor, do: {Agent, :start_link, [&Map.new/0]})
    end
  end

  test "a suspended server handles no call until it resumes" do
    for server <- servers() do
      OTP.request_suspend(server, {self(), :suspended})
      send(server, gen_call({self(), :call}, :get))
      OTP.sync(server)
      assert_received {:suspended, :ok}
      refute_received {:call, _reply}
      OTP.request_resume(server)
      assert_receive {:call, 0}
    end
  end

  test "a waiting call shows in its caller and its callee" do
    silent = spawn_link(Process, :sleep, [:infinity])
    refute OTP.called_by?(silent, self())
    call = fn -> GenServer.call(silent, :get, :infinity) end
    {:ok, waiting} = Task.start_link(fn -> Task.await(Task.async(call), :infinity) end)
    caller = eventually(fn -> List.first(OTP.awaited(waiting)) end)
    eventually(fn -> OTP.awaited(caller) == [silent] and OTP.called_by?(silent, caller) end)
    assert OTP.awaited(silent) == []
  end

  test "servers are told from other processes" do
    {:ok, events} = :gen_event.start_link()
    others = [start_supervised!({Agent, &Map.new/0}), start_supervised!(Task.Supervisor)]
    for server <- others ++ servers(), do: eventually(fn -> OTP.server?(server) end)
    assert {OTP.server?(events), OTP.suspendable?(events)} == {false, true}

    silent = spawn_link(Process, :sleep, [:infinity])
    {:ok, caller} = Task.start_link(:gen_server, :call, [silent, :get, :infinity])
    eventually(fn -> Process.info(silent, :message_queue_len) == {:message_queue_len, 1} end)
    eventually(fn -> Process.info(caller, :status) == {:status, :waiting} end)
    for pid <- [silent, caller], do: refute(OTP.suspendable?(pid) or OTP.suspends_next?(pid))
  end

  test "the process of an open file is recognized" do
    file = File.open!(__ENV__.file)
    eventually(fn -> OTP.file?(file) end)
    refute OTP.file?(self())
  end

  test "initial calls show servers and supervisors" do
    assert OTP.initial_call(start_supervised!({Counter, 1})) == {Counter, :init, 1}
    assert {:supervisor, _module, 1} = OTP.initial_call(start_supervised!(Task.Supervisor))
    OTP.pose_as_supervisor(__MODULE__)
    assert OTP.initial_call(self()) == {:supervisor, __MODULE__, 1}
  end

  test "net_kernel answers pings, and shows its connections and visibility" do
    a = BeamMember.start(Net.name("a"), [])
    b = BeamMember.start(Net.name("b"), join: [a.node])
    eventually(fn -> b.node in Beam.on(a, Node, :list, []) end)
    request = Beam.on(a, OTP, :ping_request, [])
    assert Beam.on(a, GenServer, :call, [{:net_kernel, b.node}, request]) == :yes
    assert Beam.on(a, OTP, :publish_type, [:normal]) == :normal
    stat = "{:ok, packets, _, _} = :erlang.dist_get_stat(Tiebeam.OTP.dist_handle(b)); packets"
    assert {packets, _binding} = Beam.on(a, Code, :eval_string, [stat, [b: b.node]])
    assert packets > 0
  end

  test "DNS messages are encoded and decoded" do
    <<7::16, _flags::16, 1::16, 0::48, question::binary>> = OTP.encode_dns_query(7, ~c"a.b", :a)
    answer = <<0xC00C::16, 1::16, 1::16, 60::32, 4::16, 127, 0, 0, 1>>
    reply = <<7::16, 0x8000::16, 1::16, 1::16, 0::32>> <> question <> answer

    for {truncated?, status} <- [{false, :ok}, {true, :truncated}] do
      {:ok, message} = OTP.decode_dns(reply, truncated?)
      assert OTP.dns_answers(message, :a) == {status, [{127, 0, 0, 1}]}
    end

    assert is_list(OTP.nameservers())
  end
end
