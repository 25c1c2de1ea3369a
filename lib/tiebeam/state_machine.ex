defmodule Tiebeam.StateMachine do
  @moduledoc """
  Replicates a state of your own to all nodes of a cluster, BEAM or Rust: each node applies the same commands in the same order.

      defmodule MyApp.Bank do
        use Tiebeam.StateMachine

        @impl true
        def init(_argument), do: {:ok, %{}}

        @impl true
        def handle_command({:deposit, to, amount}, accounts),
          do: {:reply, :ok, Map.update(accounts, to, amount, &(&1 + amount))}

        def handle_command({:transfer, from, to, amount}, accounts) do
          if Map.get(accounts, from, 0) < amount do
            {:reply, {:error, :insufficient}, accounts}
          else
            accounts = Map.update!(accounts, from, &(&1 - amount))
            {:reply, :ok, Map.update(accounts, to, amount, &(&1 + amount))}
          end
        end

        @impl true
        def handle_query({:balance, account}, accounts), do: Map.get(accounts, account, 0)
      end

      children = [
        {Tiebeam, name: MyApp.Cluster, voters: [:"a@h1", :"b@h2", :"c@h3"]},
        {MyApp.Bank, cluster: MyApp.Cluster, name: "bank"}
      ]

      {:ok, :ok} = MyApp.Bank.command({:deposit, "alice", 5})
      {:ok, 5} = MyApp.Bank.query({:balance, "alice"})

  Start it on each node that needs the state; these nodes need not be voters. Rust nodes take part with the trait `StateMachine` of the
  crate `tiebeam_node`, if their commands and state are the same terms.

  ## What is promised

  - A command with the answer `{:ok, reply}` is applied once, at one place in a single order, and survives the loss of a minority of the
    voters, like a change of `Tiebeam.KV`. The reply is the one that `c:handle_command/2` returned on the caller's node.
  - After `{:error, :unknown}` the command may have been applied, or may still be. After any other error it was not applied. If a command
    must not be applied twice, put a number of your own into it, and keep the numbers already seen in the state.
  - A query reads the state of this node: it includes at least all commands that were answered on this node. After a start of the machine
    or a crash of the cluster's server, this node must first get them from the others. Until then a query waits, and needs a majority.
  - With `consistency: :linear` a query includes all commands that were answered on any node before it, and always needs a majority.
  - While the cluster is stopped on this node, the machine keeps its state and answers queries. Commands return `{:error, :no_quorum}`.
  - Commands that a caller sends one after the other are applied in that order. Commands that are under way at the same time have no
    order.

  ## Rules for the callbacks

  The callbacks run on every node, and again when a node starts. So `c:handle_command/2` must depend only on the command and the state: no
  clock, no random numbers, no processes, no `node/0`. Let the caller put such values into the command. It must have no other effects. The
  state must be data, without functions and ports.

  A command that makes `c:handle_command/2` raise ends the machine on all nodes, because all of them apply it. Their supervisors restart
  them, the same command fails again, and finally the supervisors give up. The log has the revision of the command. To repair this, deploy
  code that can apply the command. Return errors as replies instead of raising.

  After every `:snapshot_every` commands the nodes compare digests of their states. A node whose state differs from the snapshot logs
  that, and ends with the reason `{:diverged, commands}`. It then begins again from the snapshot.

  ## How commands are stored

  Commands are stored in batches, as keys of the cluster's store below `tiebeam/machine/NAME/`: callers of one node that wait at the same
  time share a key. A node that starts, or was disconnected, begins with the latest snapshot. A snapshot is written after every
  `:snapshot_every` commands, or after 4 MiB of them, by the node that sent the last command, or by another one if that node is gone. Then
  the older commands are removed. While 16 MiB of commands have no snapshot, further ones are refused with `{:error, {:busy, limit}}`.

  On disks, a command of a single caller takes about a quarter longer than a put of `Tiebeam.KV`.

  A command has at most 110 KiB in the external term format, and a state 8 MiB. All nodes regularly serialize the whole state, so it
  should be much smaller. All machines of a cluster share the 64 MiB of `Tiebeam.KV`.

  ## Options

  - `:cluster` - the name of the cluster. Required.
  - `:name` - the name of the machine, the same on all nodes: a binary of 1 to 255 bytes without `/`. Required.
  - `:argument` - the argument of `c:init/1`, which must return the same state on all nodes. Default: `nil`.
  - `:snapshot_every` - the number of commands between two snapshots. The same on all nodes. Default: 1,000.
  - `:process` - the registered name of the process. Default: the module.
  """

  alias Tiebeam.{Arguments, Leader, Leadership, Telemetry}
  alias Tiebeam.StateMachine.Replica

  @typedoc "A machine: its module, or the name from the option `:process`. With a node, the machine on another BEAM node."
  @type server :: GenServer.server()

  @typedoc """
  The reason why a command was not applied, or may not have been, or why a query has no answer: a reason of `t:Tiebeam.Leader.error/0`, or

  - `{:too_long, :command, bytes, limit}` - the command has too many bytes.
  - `{:failed, text}` - `c:handle_query/2` failed.
  """
  @type error ::
          Leader.error()
          | {:too_long, :command, bytes :: pos_integer, limit :: pos_integer}
          | {:failed, String.t()}

  @typedoc """
  The progress of a node: it has applied `:commands` commands, the last ones at `:revision`, and the latest snapshot contains `:snapshot`
  of them. Two nodes with the same number of commands have the same `:digest`.
  """
  @type info :: %{
          revision: non_neg_integer,
          commands: non_neg_integer,
          snapshot: non_neg_integer | nil,
          digest: binary
        }

  @doc "Returns the state before the first command. By default the argument."
  @callback init(argument :: term) :: {:ok, state :: term}

  @doc "Applies a command. The reply is for its caller; other nodes ignore it."
  @callback handle_command(command :: term, state :: term) ::
              {:reply, reply :: term, state :: term}

  @doc "Answers a query about the state, on the node of the caller. By default the query fails."
  @callback handle_query(query :: term, state :: term) :: answer :: term

  @doc "Returns the part of the state that is stored and compared with other nodes. By default the whole state."
  @callback snapshot(state :: term) :: term

  @doc "Returns the state for a result of `c:snapshot/1`, on any node. By default that result."
  @callback restore(snapshot :: term) :: state :: term

  @doc false
  defmacro __using__(_options) do
    quote do
      @behaviour Tiebeam.StateMachine

      @doc "Returns the child specification. The options are those of `Tiebeam.StateMachine`."
      @spec child_spec(keyword) :: Supervisor.child_spec()
      def child_spec(options),
        do: %{
          id: Keyword.get(options, :process, __MODULE__),
          start: {__MODULE__, :start_link, [options]}
        }

      @doc "Starts this node's copy, linked to the caller."
      @spec start_link(keyword) :: GenServer.on_start()
      def start_link(options), do: Tiebeam.StateMachine.start_link(__MODULE__, options)

      @doc "Applies a command on all nodes: see `Tiebeam.StateMachine.command/3`."
      @spec command(term, keyword) ::
              {:ok, reply :: term} | {:error, Tiebeam.StateMachine.error()}
      def command(command, options \\ []),
        do: Tiebeam.StateMachine.command(__MODULE__, command, options)

      @doc "Answers a query about the state: see `Tiebeam.StateMachine.query/3`."
      @spec query(term, keyword) :: {:ok, answer :: term} | {:error, Tiebeam.StateMachine.error()}
      def query(query, options \\ []), do: Tiebeam.StateMachine.query(__MODULE__, query, options)

      @impl Tiebeam.StateMachine
      def init(argument), do: {:ok, argument}

      @impl Tiebeam.StateMachine
      def handle_query(query, _state) do
        raise ArgumentError, "#{inspect(__MODULE__)} has no handle_query/2 for #{inspect(query)}"
      end

      @impl Tiebeam.StateMachine
      def snapshot(state), do: state

      @impl Tiebeam.StateMachine
      def restore(snapshot), do: snapshot

      defoverridable Tiebeam.StateMachine
    end
  end

  # A batch with one command of this size still fits into a value.
  @max_command_bytes 110 * 1024

  # The machine answers within the timeout. If it needs this much longer, in milliseconds, it hangs.
  @margin 5_000

  @defaults [cluster: nil, name: nil, argument: nil, snapshot_every: 1_000, process: nil]

  @doc "Starts this node's copy, linked to the caller. Returns `{:error, {:no_group, text}}` if this node takes no part in a group."
  @spec start_link(module, keyword) :: GenServer.on_start()
  def start_link(module, options) do
    options =
      options
      |> Arguments.options!(@defaults)
      |> Arguments.check!(:cluster, "the name of a cluster", &(is_atom(&1) and &1 != nil))
      |> Arguments.check!(:name, "a binary of 1 to 255 bytes without \"/\"", &name?/1)
      |> Arguments.check!(
        :snapshot_every,
        "a number from 1 to 1,000,000",
        &(is_integer(&1) and &1 in 1..1_000_000)
      )

    Replica.start_link(
      %{options | process: options.process || module}
      |> Map.put(:module, module)
    )
  end

  defp name?(name),
    do: is_binary(name) and byte_size(name) in 1..255 and not String.contains?(name, "/")

  @doc """
  Applies a command on all nodes. Returns the reply when this node has applied it. The option `:timeout` is in milliseconds, by default
  5,000.

      iex> MyApp.Bank.command({:deposit, "alice", 5})
      {:ok, :ok}
      iex> MyApp.Bank.command({:transfer, "alice", "bob", 7})
      {:ok, {:error, :insufficient}}
      iex> MyApp.Bank.command({:transfer, "alice", "bob", 2})
      {:ok, :ok}
  """
  @spec command(server, term, keyword) :: {:ok, reply :: term} | {:error, error}
  def command(server, command, options \\ []) do
    %{timeout: timeout} = Arguments.options!(options, timeout: Leadership.timeout())
    bytes = Leadership.encode(command)

    Telemetry.span([:state_machine, :command], %{machine: server}, fn ->
      if byte_size(bytes) > @max_command_bytes,
        do: {:error, {:too_long, :command, byte_size(bytes), @max_command_bytes}},
        else: call(server, {:command, bytes, timeout}, timeout, :unknown)
    end)
  end

  @doc """
  Answers a query about the state. With `consistency: :local`, the default, this node answers at once, except for a moment
  [after a start](#module-what-is-promised). With `:linear` the answer includes all commands that were answered on any node before. The
  option `:timeout` is that of `command/3`.

      iex> {:ok, :ok} = MyApp.Bank.command({:deposit, "carol", 3})
      iex> MyApp.Bank.query({:balance, "carol"})
      {:ok, 3}
      iex> MyApp.Bank.query({:balance, "carol"}, consistency: :linear)
      {:ok, 3}
  """
  @spec query(server, term, keyword) :: {:ok, answer :: term} | {:error, error}
  def query(server, query, options \\ []) do
    options = Arguments.options!(options, consistency: :local, timeout: Leadership.timeout())
    request = {:query, query, options.consistency, options.timeout}

    Telemetry.span([:state_machine, :query], %{machine: server}, fn ->
      call(server, request, options.timeout, :no_quorum)
    end)
  end

  @doc "Returns the progress of this node's copy. Serializes the whole state once, for the digest."
  @spec info(server) :: info
  def info(server), do: GenServer.call(server, :info, Leadership.timeout() + @margin)

  defp call(server, request, timeout, late) do
    GenServer.call(server, request, timeout + @margin)
  catch
    :exit, {:timeout, _call} -> {:error, late}
  end
end
