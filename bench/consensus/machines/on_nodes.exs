# The modules that run on the BEAM nodes. The script's value is their list. `main.rs` handles the
# same requests on a Rust node.

[
  defmodule Bench.Machines.Bank do
    use Tiebeam.StateMachine

    @impl true
    def init(accounts), do: {:ok, Map.new(0..(accounts - 1), &{account(&1), 1_000})}

    @impl true
    def handle_command({account, amount}, bank) do
      balance = Map.fetch!(bank, account) + amount
      {:reply, balance, %{bank | account => balance}}
    end

    @impl true
    def handle_query(:count, bank), do: map_size(bank)

    def name(accounts), do: :"bank#{accounts}"

    def deposit(accounts, callers, each, command) do
      deposit = fn caller ->
        for n <- 1..each, do: command.({account(rem(n * callers + caller, accounts)), 1})
        :ok
      end

      tasks = for caller <- 1..callers, do: Task.async(fn -> deposit.(caller) end)
      Task.await_many(tasks, :infinity)
      :ok
    end

    defp account(number), do: "account:#{10_000_000 + number}"
  end,
  defmodule Bench.Machines.Tiebeam do
    alias Bench.Machines.Bank
    alias Tiebeam.StateMachine

    @cluster Bench.Cluster
    @timeout 120_000

    def boot(nodes, directory) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      :ok = :logger.set_primary_config(:level, :error)
      start_child({Tiebeam, name: @cluster, voters: nodes, join: nodes, data_dir: directory})
    end

    def handle({:start, accounts}, _nodes) do
      name = Bank.name(accounts)
      start_child({Bank, cluster: @cluster, name: "#{name}", process: name, argument: accounts})
    end

    def handle({:leader, _accounts}, _nodes) do
      case Tiebeam.Leader.leader(@cluster) do
        {:ok, node, _term} -> node
        :none -> nil
      end
    end

    def handle({:deposit, accounts, callers, each}, _nodes) do
      name = Bank.name(accounts)

      Bank.deposit(
        accounts,
        callers,
        each,
        &({:ok, _} = StateMachine.command(name, &1, @timeout))
      )
    end

    def handle({:catch_up, accounts}, _nodes) do
      {:ok, ^accounts} = StateMachine.query(Bank.name(accounts), :count, @timeout)
      :ok
    end

    defp start_child(child) do
      {:ok, _pid} = :supervisor.start_child(:kernel_safe_sup, Supervisor.child_spec(child, []))
      :ok
    end
  end,
  defmodule Bench.Machines.Ra do
    # The machine offers a snapshot every 1,000 entries, and ra takes one at its default interval.

    import Kernel, except: [apply: 3]

    alias Bench.Machines.Bank

    @compile {:no_warn_undefined, [:ra, :ra_leaderboard, :ra_system]}
    @timeout 120_000

    def init(%{accounts: accounts}), do: elem(Bank.init(accounts), 1)

    def apply(%{index: index}, command, bank) do
      {:reply, balance, bank} = Bank.handle_command(command, bank)
      {bank, balance, if(rem(index, 1_000) == 0, do: [{:release_cursor, index, bank}], else: [])}
    end

    def boot(_nodes, directory) do
      {:ok, _} = Application.ensure_all_started(:ra)
      paths = %{data_dir: to_charlist(directory), wal_data_dir: to_charlist(directory)}
      {:ok, _pid} = :ra_system.start(Map.merge(:ra_system.default_config(), paths))
      :ok
    end

    def handle({:start, accounts}, nodes) do
      name = Bank.name(accounts)
      machine = {:module, __MODULE__, %{accounts: accounts}}

      :ok =
        :ra.start_server(:default, name, {name, node()}, machine, Enum.map(nodes, &{name, &1}))

      if node() == List.last(nodes), do: :ra.trigger_election({name, node()}), else: :ok
    end

    def handle({:leader, accounts}, _nodes) do
      case :ra_leaderboard.lookup_leader(Bank.name(accounts)) do
        {_name, node} -> node
        :undefined -> nil
      end
    end

    def handle({:deposit, accounts, callers, each}, _nodes) do
      server = {Bank.name(accounts), node()}

      Bank.deposit(
        accounts,
        callers,
        each,
        &({:ok, _, _} = :ra.process_command(server, &1, @timeout))
      )
    end

    def handle({:catch_up, accounts}, _nodes) do
      server = {Bank.name(accounts), node()}
      options = %{reply_from: :local, timeout: @timeout}
      {:ok, _balance, _leader} = :ra.process_command(server, {"account:10000000", 0}, options)
      :ok
    end
  end
]
