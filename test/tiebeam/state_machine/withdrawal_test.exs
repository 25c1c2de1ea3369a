# Commands are withdrawn by an operator, and beside replicas of the last release.
defmodule Tiebeam.StateMachine.WithdrawalTest do
  use Support.NodeCase, async: true

  alias Support.{Net, ReleasedBuild, RustPeer, Scratch}
  alias Tiebeam.{KV, StateMachine, Test}

  @moduletag :extended
  @moduletag timeout: 300_000

  @cluster __MODULE__.Cluster
  @timeout 60_000

  # A lenient release also cancels a seat that is not booked.
  defp source(lenient?) do
    """
    defmodule Seats do
      use Tiebeam.StateMachine
      def handle_command({:book, seat}, seats), do: {:reply, :ok, [seat | seats]}

      def handle_command({:cancel, seat}, seats) do
        true = #{lenient?} or seat in seats
        {:reply, :ok, [{:cancelled, seat} | seats -- [seat]]}
      end

      def handle_query(:all, seats), do: Enum.reverse(seats)
    end
    """
  end

  # The directory of each voter, by its name.
  defp voters(count), do: Map.new(1..count, fn _ -> {Net.name("b"), Scratch.dir()} end)

  defp start(voters, name, options \\ []) do
    args = if options[:released], do: ["-pa", ReleasedBuild.ebin()], else: []
    node = Test.start_node(name: name, logger_level: :critical, args: args)
    Test.call(node, Code, :compile_string, [source(options[:lenient] == true)], @timeout)
    names = Map.keys(voters)

    cluster = [
      name: @cluster,
      voters: names,
      join: names,
      data_dir: voters[name] || Scratch.dir()
    ]

    Test.start_child(node, {Tiebeam, cluster})
    machine = [cluster: @cluster, name: "seats", argument: [], snapshot_every: 20]
    Test.start_child(node, %{id: Seats, start: {Seats, :start_link, [machine]}})
    node
  end

  defp command(node, command),
    do: Test.call(node, StateMachine, :command, [Seats, command, @timeout], 2 * @timeout)

  defp seats(node),
    do: Test.call(node, StateMachine, :query, [Seats, :all, @timeout], 2 * @timeout)

  defp await_seats(node, seats), do: eventually(fn -> seats(node) == {:ok, seats} end, @timeout)

  defp paste(node, error, flags \\ []) do
    [_, line] = Regex.run(~r/`tiebeam (withdraw .+?)`/, error)

    System.cmd(RustPeer.program(), String.split(line) ++ flags ++ ["--cookie", "#{node.cookie}"],
      env: [{"ERL_EPMD_PORT", "#{Test.Epmd.port()}"}],
      stderr_to_stdout: true
    )
  end

  test "the line in the error ends a halt, unless a replica has applied the command" do
    voters = voters(1)
    [name] = Map.keys(voters)
    node = start(voters, name)
    await_seats(node, [])

    # What a sender leaves behind when it dies.
    batch = :erlang.term_to_binary([{:book, 1}, {:cancel, 2}, {:book, 3}])
    {:ok, _} = Test.call(node, KV, :put, [@cluster, "tiebeam/machine/seats/c/0/0", batch])
    lenient = start(voters, Net.name("b"), lenient: true)
    await_seats(lenient, [1, {:cancelled, 2}, 3])
    assert {:error, {:halted, error}} = seats(node)
    assert {output, 1} = paste(node, error)
    assert output =~ "has applied this command, so it may"

    :ok = Test.call(lenient, :sys, :suspend, [:tiebeam])
    assert {output, 1} = paste(node, error, ["--timeout", "1"])
    assert output =~ "nothing was done" or output =~ "timed out"
    :ok = Test.call(lenient, :sys, :resume, [:tiebeam])

    Enum.each([lenient, node], &Test.stop_node/1)
    node = start(voters, name)
    eventually(fn -> seats(node) == {:error, {:halted, error}} end, @timeout)
    # The CLI refuses while a stopped node is still listed.
    withdrawn = {"withdrew {:cancel, 2}\nwithdrew {:book, 3}\n", 0}
    eventually(fn -> paste(node, error) == withdrawn end, @timeout)
    await_seats(node, [1])
    assert {output, 1} = paste(node, error)
    assert output =~ "nothing was done"
  end

  @tag :upgrade
  test "a replica of the last release drops a withdrawn command that it has applied" do
    voters = voters(2)
    [first, second] = Map.keys(voters)
    [new, old] = [start(voters, first), start(voters, second, released: true, lenient: true)]
    Enum.each([new, old], &await_seats(&1, []))
    {:ok, :ok} = command(new, {:book, 1})

    # The sender tries its command before it has seen the other cancellation.
    :ok = Test.call(new, :sys, :suspend, [Seats])
    late = Task.async(fn -> command(new, {:cancel, 1}) end)
    replica = Test.call(new, Process, :whereis, [Seats])

    eventually(fn ->
      inspect(Test.call(new, Process, :info, [replica, :messages])) =~ ":command"
    end)

    {:ok, :ok} = command(old, {:cancel, 1})
    :ok = Test.call(new, :sys, :resume, [Seats])
    assert {:error, {:failed, _text}} = Task.await(late, @timeout)
    for node <- [new, old], do: assert(seats(node) == {:ok, [{:cancelled, 1}]})
  end

  @tag :upgrade
  test "a cluster rolls from the last release and back under commands" do
    voters = voters(3)
    nodes = Map.new(voters, fn {name, _} -> {name, start(voters, name, released: true)} end)
    for {_name, node} <- nodes, do: await_seats(node, [])
    steps = for released? <- [false, true], {name, _} <- voters, do: {name, released?}

    {replies, nodes} =
      Enum.flat_map_reduce(steps, nodes, fn {name, released?}, nodes ->
        senders = for {other, node} <- nodes, other != name, do: Task.async(fn -> book(node) end)
        Test.stop_node(nodes[name])
        node = start(voters, name, released: released?)
        eventually(fn -> match?({:ok, _}, seats(node)) end, @timeout)
        for sender <- senders, do: send(sender.pid, :stop)
        {senders |> Task.await_many(@timeout) |> Enum.concat(), %{nodes | name => node}}
      end)

    assert [{:ok, seats}] = Enum.uniq(for {_name, node} <- nodes, do: seats(node))
    booked = for {seat, {:ok, :ok}} <- replies, do: seat
    in_doubt = for {seat, {:error, :unknown}} <- replies, do: seat
    assert booked != [] and Enum.sort(seats -- in_doubt) == Enum.sort(booked)
  end

  defp book(node) do
    seat = System.unique_integer()
    reply = {seat, command(node, {:book, seat})}

    receive do
      :stop -> [reply]
    after
      10 -> [reply | book(node)]
    end
  end
end
