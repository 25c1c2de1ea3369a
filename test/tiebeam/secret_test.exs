# Crash reports and error logs contain no secrets.
defmodule Tiebeam.SecretTest do
  use ExUnit.Case

  import ExUnit.CaptureLog

  alias Support.Multicast
  alias Tiebeam.{Command, Discovery}
  alias Tiebeam.Discovery.{Gossip, KubernetesAPI}

  @secret "marked-7Xq2"

  # Whether a term contains the secret, as Elixir or Erlang print it: as text, list or numbers.
  # For gossip the key counts, too.
  defp leaks?(term) do
    printed = [
      inspect(term, limit: :infinity, printable_limit: :infinity),
      :io_lib.format("~p ~w", [term, term])
    ]

    printed = if is_binary(term), do: [term | printed], else: printed
    text = printed |> IO.iodata_to_binary() |> String.replace(~r/\s/, "")

    Enum.any?([@secret, :crypto.hash(:sha256, @secret)], fn secret ->
      numbers = secret |> :binary.bin_to_list() |> Enum.join(",")
      String.contains?(text, [secret, numbers])
    end)
  end

  test "the leak check detects a planted secret" do
    for term <- [@secret, {:a, [@secret]}, to_charlist(@secret), "error: #{@secret}"],
        do: assert(leaks?(term))
  end

  test "option errors omit secrets" do
    for entry <- [
          {Gossip, secret: {:a, @secret}},
          {Gossip, secret: to_charlist(@secret)},
          {Gossip, %{secret: @secret}},
          {Gossip, [{:secret, @secret}, :port]},
          {Gossip, [secret: @secret], 5},
          {Gossip, secret: @secret, port: 0},
          {Gossip, secret: @secret, prot: 5}
        ],
        discovery <- [entry, [entry]] do
      error = catch_error(Tiebeam.start_link(name: __MODULE__.Wrong, discovery: discovery))
      assert %ArgumentError{} = error
      refute leaks?(Exception.message(error))
    end

    error = catch_error(Command.start_link(run: ["true"], env: %{"TOKEN" => [@secret]}))
    refute leaks?(Exception.message(error))
  end

  @tag skip: Multicast.skip()
  @tag :full
  test "supervisor reports omit the gossip secret" do
    gossip = {Gossip, secret: @secret, port: Multicast.port!(), multicast_if: "127.0.0.1"}
    options = [name: __MODULE__.Cluster, process: :secret_test, discovery: [gossip]]
    # Supervisors print the child specification.
    refute leaks?(Tiebeam.child_spec(options))

    start = fn -> Supervisor.start_link([{Tiebeam, options}], strategy: :one_for_one) end
    {:ok, supervisor} = start.()

    for {pid, _type} <- [{supervisor, :supervisor} | descendants(supervisor)],
        do: refute(leaks?(:sys.get_status(pid)))

    count = length(workers(supervisor))
    assert count > 2
    Supervisor.stop(supervisor)

    log =
      capture_log(fn ->
        for index <- 1..count do
          {:ok, supervisor} = start.()
          pid = supervisor |> workers() |> Enum.at(index - 1)
          monitor = Process.monitor(pid)
          # A crash report contains the state.
          :sys.terminate(pid, :crash)
          assert_receive {:DOWN, ^monitor, :process, ^pid, :crash}
          Supervisor.stop(supervisor)
        end
      end)

    assert log =~ "State: "
    refute leaks?(log)
  end

  defp workers(supervisor), do: for({pid, :worker} <- descendants(supervisor), do: pid)

  defp descendants(supervisor) do
    for {_id, pid, type, _modules} <- Supervisor.which_children(supervisor),
        is_pid(pid),
        found <- [{pid, type} | if(type == :supervisor, do: descendants(pid), else: [])],
        do: found
  end

  test "command reports omit environment values" do
    options = [run: "echo \"$TOKEN\"; exit 3", env: %{"TOKEN" => @secret}, log: reader(self())]
    refute leaks?(Command.child_spec(options))
    Process.flag(:trap_exit, true)

    log =
      capture_log(fn ->
        {:ok, command} = Command.start_link(options)
        assert_receive {:line, @secret}
        # The program's exit crashes the process, and the report contains the state.
        assert_receive {:EXIT, ^command, {:exited, 3}}
      end)

    assert log =~ "exited, 3"
    refute leaks?(log)
  end

  defp reader(pid), do: &send(pid, {:line, &1})

  defp hang_up(socket) do
    with {:ok, caller} <- :gen_tcp.accept(socket) do
      :gen_tcp.close(caller)
      hang_up(socket)
    end
  end

  test "an invalid token is omitted from the error" do
    account = Support.Scratch.dir()
    File.write!(Path.join(account, "namespace"), "prod")
    # This mock server closes every connection.
    {:ok, socket} = :gen_tcp.listen(0, ip: {127, 0, 0, 1})
    {:ok, port} = :inet.port(socket)
    start_supervised!({Task, fn -> hang_up(socket) end})
    options = [selector: "a", server: "https://127.0.0.1:#{port}", service_account: account]
    %Discovery{state: state} = Discovery.new!({KubernetesAPI, options})

    for token <- [@secret, @secret <> "\nx", "\uFEFF" <> @secret, @secret <> "é"] do
      File.write!(Path.join(account, "token"), token)
      assert {:error, reason, _state} = KubernetesAPI.find(state)
      refute leaks?(reason)
    end
  end
end
