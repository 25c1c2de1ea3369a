defmodule Support.RustMember do
  @moduledoc "Starts Rust cluster members through the CLI, as an operator would."
  alias Support.{Net, OsProcess, RustPeer}
  alias Tiebeam.Member

  @doc """
  Starts a node and waits until it is ready. Options: `:join` (a list of nodes), `:cluster_id`,
  `:args`, `:wrapper` (a wrapper command with arguments), `:program` (an alternative executable).
  """
  def start(node, opts \\ []) do
    args =
      ["node", "--name", to_string(node), "--cookie", Net.cookie(), "--epmd", "client"] ++
        Enum.flat_map(opts[:join] || [], &["--join", to_string(&1)]) ++
        if(opts[:cluster_id], do: ["--cluster-id", opts[:cluster_id]], else: []) ++
        (opts[:args] || [])

    program = opts[:program] || RustPeer.program()
    [command | args] = (opts[:wrapper] || []) ++ [program | args]

    env = %{"TIEBEAM_DATA_DIR" => ":memory:"}
    command = {command, args, label: "tiebeam #{node}", env: env}
    process = ExUnit.Callbacks.start_supervised!({OsProcess, command})

    {:ok, _} = OsProcess.await_line(process, RustPeer.ready_line())
    %{node: node, process: process, kind: :rust}
  end

  @doc "Queries the node's members over distribution."
  def members(peer), do: call(peer, :members)

  @doc """
  Calls the node over a hidden connection. A visible one would list the test node as a `:plain`
  member.
  """
  def call(%{node: node}, request) do
    :net_kernel.hidden_connect_node(node)
    GenServer.call({:tiebeam, node}, request, 30_000)
  end

  def alive(peer), do: for(%Member{status: :alive, node: node} <- members(peer), do: node)

  def status(peer, %{node: node}) do
    Enum.find_value(members(peer), fn member -> if member.node == node, do: member.status end)
  end
end
