defmodule Support.Lifecycle.Member do
  @moduledoc """
  Starts and calls a BEAM or Rust node that runs `Support.Lifecycle.App`.

  All calls go through a client, which is a hidden node and no member. It therefore reaches both
  sides of a netsplit, and does not connect separate clusters.
  """

  import ExUnit.Assertions

  alias Support.{FailureLog, OsProcess, Parity, RustPeer, Scratch}
  alias Support.Lifecycle.App
  alias Tiebeam.Test

  @timeout 120_000

  def start_client, do: Test.start_node(prefix: "client", args: ["-hidden"])

  @doc """
  Starts a node, and does not wait until it has joined. Options: `:session_ttl` (required),
  `:name`, `:join` (a list of members), `:data_dir`, and `:witness` (see `Support.Witness`).
  """
  def start(client, kind, options) do
    options = Keyword.put_new_lazy(options, :name, fn -> Support.Net.name("#{kind}") end)
    seeds = for member <- options[:join] || [], do: member.node
    node = start_node(kind, client.cookie, seeds, options)
    %{node: node.node, kind: kind, handle: node, client: client, options: options}
  end

  defp start_node(:beam, cookie, seeds, options) do
    cluster = [expect: 1..3, join: seeds, witness: options[:witness][:option]]
    children = App.children(cluster ++ Keyword.take(options, [:data_dir, :session_ttl]))
    node = Test.start_node(name: options[:name], cookie: cookie)
    capture_log(node)
    for child <- children, do: Test.start_child(node, child)
    node
  end

  defp start_node(:rust, cookie, seeds, options) do
    env = %{
      "ERL_EPMD_PORT" => "#{Test.Epmd.port()}",
      "TIEBEAM_EPMD" => "client",
      "TIEBEAM_NAME" => "#{options[:name]}",
      "TIEBEAM_COOKIE" => "#{cookie}",
      "TIEBEAM_EXPECT" => "1..3",
      "TIEBEAM_JOIN" => Enum.join(seeds, ","),
      "TIEBEAM_DATA_DIR" => options[:data_dir] || ":memory:",
      "TIEBEAM_SESSION_TTL" => "#{div(options[:session_ttl], 1_000)}"
    }

    program = Path.join(Path.dirname(RustPeer.program()), "examples/test_lifecycle")
    arguments = for witness <- List.wrap(options[:witness]), do: "#{witness.port}"
    command = {program, arguments, label: "#{options[:name]}", env: env}
    process = ExUnit.Callbacks.start_supervised!({OsProcess, command})
    assert {:ok, _} = OsProcess.await_line(process, ~r/^ready$/)
    %{node: options[:name], kind: :rust, cookie: cookie, process: process}
  end

  # Shows a BEAM node's log if the test fails.
  defp capture_log(node) do
    {file, source} = {Scratch.file(), {FailureLog.scope(), "#{node.node}"}}
    ExUnit.Callbacks.on_exit(fn -> FailureLog.add(source, File.read!(file)) end)
    logger = &Test.call(node, :logger, &1, &2)
    for id <- logger.(:get_handler_ids, []), do: logger.(:set_handler_config, [id, :level, :none])

    handler = %{
      config: %{file: to_charlist(file), modes: [:append, :raw], filesync_repeat_interval: 200},
      filters: [progress: {&:logger_filters.progress/2, :stop}],
      formatter: {:logger_formatter, %{single_line: true}}
    }

    :ok = logger.(:add_handler, [:file, :logger_std_h, handler])
    :ok = logger.(:set_primary_config, [:level, :info])
  end

  def stop(member), do: Parity.stop(member.handle)
  def kill(member), do: Parity.kill(member.handle)

  def partition(side, other), do: Test.partition(handles(side), handles(other))

  @doc "Connects the members, also across a netsplit. At least one must be a BEAM node."
  def connect(members), do: Test.heal(handles(members))

  defp handles(members), do: Enum.map(members, & &1.handle)

  @doc "Sends a request of `Support.Lifecycle.App`."
  def request(member, request), do: remote(member, App, :request, [request])

  @doc "Like `request/2`, but the request must succeed. Returns the reply."
  def request!(member, request) do
    case request(member, request) do
      {:ok, reply} -> reply
      error -> flunk("#{inspect(request)} failed on #{member.node}: #{inspect(error)}")
    end
  end

  @doc "Like `request!/2`, but repeats a request that fails."
  def retry!(member, request), do: Parity.await(fn -> request!(member, request) end)

  @doc "Calls the member's cluster server."
  def call(member, request) do
    arguments = [{:tiebeam, member.node}, request, @timeout]
    Test.call(member.client, GenServer, :call, arguments, @timeout)
  end

  @doc "Repeats `call/2` until it returns `{:ok, result}`, and returns the result."
  def call!(member, request) do
    Parity.await(fn ->
      assert {:ok, result} = call(member, request)
      result
    end)
  end

  defp remote(member, module, function, arguments),
    do:
      Test.call(member.client, :erpc, :call, [member.node, module, function, arguments], @timeout)
end
