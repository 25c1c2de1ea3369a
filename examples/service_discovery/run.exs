# Registers one service, and discovers those of the Rust nodes in main.rs.

alias Tiebeam.Services

defmodule Directory do
  @doc "Waits until the matching services satisfy `condition`, and returns them by name."
  def await(filter, condition) do
    {:ok, watch, _services} = Services.watch(Shop, filter)
    services = wait(watch, filter, condition)
    Services.unwatch(Shop, watch)
    services
  end

  # Rereads the local table after each change notification.
  defp wait(watch, filter, condition) do
    services =
      for service <- Services.list(Shop, filter), into: %{}, do: {service.name, service.pid}

    if condition.(services) do
      services
    else
      receive do: ({:tiebeam, Shop, {:service, ^watch, _change, _service}} ->
                     wait(watch, filter, condition))
    end
  end
end

children = [
  {Tiebeam, name: Shop, join: [:"api@127.0.0.1", :"db@127.0.0.1"]},
  # The service is registered before the next child starts, and again after each restart.
  {Services, cluster: Shop, name: "web", tags: ["http"], child: {Agent, fn -> :pages end}}
]

{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)

http = Directory.await([tag: "http"], &(map_size(&1) == 2))
json = Directory.await([tag: "json"], &(map_size(&1) == 2))
IO.puts("http: #{inspect(Map.keys(http))}, json: #{inspect(Map.keys(json))}")

# The Rust node sees the same services.
defmodule Wait do
  def until(fun), do: fun.() || (Process.sleep(10) && until(fun))
end

Wait.until(fn -> GenServer.call(http["api"], {:services, "http"}) == Map.keys(http) end)
IO.puts("http: #{inspect(Map.keys(http))}, as seen by api")

# A crashed service is removed, and registered with a new pid when its supervisor restarts it.
Process.exit(http["web"], :kill)
restarted = Directory.await([tag: "http"], &(map_size(&1) == 2 and &1["web"] != http["web"]))
IO.puts("http: #{inspect(Map.keys(restarted))}, after web restarted")

# The services of a suspect node are hidden from queries for live services. They are removed once
# the node is declared dead.
node = node(json["db"])
send({:crash, node}, :now)
remaining = Directory.await([tag: "json", status: :any], &(map_size(&1) == 1))
Wait.until(fn -> Tiebeam.member(Shop, node).status == :dead end)
IO.puts("json: #{inspect(Map.keys(remaining))}, after db's node crashed")
