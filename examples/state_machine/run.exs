# Runs concurrent transfers during a leader change, and prints the state of each replica.

Code.require_file("bank.exs", __DIR__)

voters = [a, b, _app] = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

{:ok, supervisor} =
  Supervisor.start_link([{Tiebeam, name: App, join: voters, voters: voters, data_dir: :memory}],
    strategy: :one_for_one
  )

{:ok, _leader, _term} = Tiebeam.Leader.await(App, 60_000)

defmodule Bank.Client do
  # Any replica accepts commands: a module on a BEAM, or a process on a Rust node. Its reply is
  # final.
  def command(server, command) do
    {:ok, reply} = Tiebeam.StateMachine.command(server, command, timeout: 30_000)
    reply
  end

  # Waits until all replicas have applied the same number of commands and know of a snapshot.
  def await_convergence(servers) do
    infos = Enum.map(servers, &Tiebeam.StateMachine.info/1)

    if length(Enum.uniq_by(infos, & &1.commands)) == 1 and Enum.all?(infos, & &1.snapshot) do
      infos
    else
      Process.sleep(10)
      await_convergence(servers)
    end
  end
end

beam = {Bank, a}
rust = {:bank, b}

for account <- ["alice", "bob"],
    server <- [beam, rust],
    do: :ok = Bank.Client.command(server, {:deposit, account, 500})

{:ok, alice} = Tiebeam.StateMachine.query(rust, {:balance, "alice"})
IO.puts("balance of alice: #{alice}")
IO.puts("transfer of 5000: #{Bank.Client.command(rust, {:transfer, "alice", "bob", 5000})}")

# Each replica submits 100 transfers while the leader steps down.
transfers = fn server, from, to ->
  Task.async(fn ->
    for _ <- 1..100, do: :ok = Bank.Client.command(server, {:transfer, from, to, 3})
  end)
end

work = [transfers.(beam, "alice", "bob"), transfers.(rust, "bob", "alice")]
{:ok, _} = Tiebeam.Leader.step_down(App, nil, timeout: 30_000)
Task.await_many(work, 120_000)

# This replica starts late, and catches up from a snapshot and the commands after it.
{:ok, _} =
  Supervisor.start_child(supervisor, {Bank, cluster: App, name: "bank", snapshot_every: 50})

{:ok, total} = Bank.query(:total)
IO.puts("total: #{total}, alice: #{Bank.query({:balance, "alice"}) |> elem(1)}")
infos = Bank.Client.await_convergence([beam, rust, Bank])

for {node, info} <- Enum.zip(voters, infos),
    do:
      IO.puts(
        "#{node}: #{info.commands} commands, digest #{Base.encode16(info.digest, case: :lower)}"
      )
