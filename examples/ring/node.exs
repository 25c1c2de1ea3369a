# A BEAM node that owns a share of the carts, alongside the Rust node in main.rs.

Code.require_file("carts.exs", __DIR__)

voters = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

children = [
  {Tiebeam, name: Shop, join: voters, voters: voters, data_dir: :memory},
  {Tiebeam.Ring, cluster: Shop, name: "carts", partitions: 12, handler: {Carts, %{}}}
]

{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)
IO.puts("#{node()} is up; press Ctrl-C to stop")

# Keep this process alive, because the supervisor is linked to it.
Process.sleep(:infinity)
