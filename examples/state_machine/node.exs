# A BEAM node with a replica of the bank, alongside the Rust node in main.rs.

Code.require_file("bank.exs", __DIR__)

voters = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

children = [
  {Tiebeam, name: App, join: voters, voters: voters, data_dir: :memory},
  {Bank, cluster: App, name: "bank", snapshot_every: 50}
]

{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)
IO.puts("#{node()} is up; press Ctrl-C to stop")

# Keep this process alive, because the supervisor is linked to it.
Process.sleep(:infinity)
