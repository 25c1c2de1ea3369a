# Moves a ring with its state from this node to Rust and back, while callers keep it busy.

Code.require_file("visits.exs", __DIR__)
Code.require_file("load.exs", __DIR__)
Logger.configure(level: :warning)

defmodule Rollout do
  @program Path.expand("debug/examples/porting", System.get_env("CARGO_TARGET_DIR", "target"))
  @calls String.to_integer(System.get_env("CALLS", "2000"))
  @ring {MyApp.Cluster, "visits"}

  # Stands for your platform. The program gets SIGTERM when the returned process is stopped.
  def deploy(changes) do
    lines = __DIR__ |> Path.join("canary.env") |> File.read!() |> String.split()
    env = Map.new(lines, &List.to_tuple(String.split(&1, "=")))
    env = Map.merge(env, changes)
    {:ok, program} = Tiebeam.Command.start_link(run: [@program], env: env)
    await(fn -> String.to_atom(env["TIEBEAM_NAME"]) in Tiebeam.Ring.members(@ring) end)
    program
  end

  # Waits until Rust's number of partitions is in `expected`, and for further calls. Prints all
  # failures since the start.
  def report(load, step, expected) do
    await(fn -> in_rust() in expected and not Tiebeam.Ring.rebalancing?(@ring) end)
    calls = Load.calls(load)
    await(fn -> Load.calls(load) >= calls + @calls end)
    failures = "#{Load.count(load, :failed)} of #{Load.calls(load)} calls have failed"
    IO.puts("#{String.pad_trailing(step, 9)} #{in_rust()} partitions in Rust; #{failures}")
  end

  defp in_rust, do: Enum.count(Enum.flat_map(Node.list(), &Tiebeam.Ring.partitions(@ring, &1)))

  defp await(condition) do
    if not condition.() do
      Process.sleep(10)
      await(condition)
    end
  end
end

children = [
  {Tiebeam,
   name: MyApp.Cluster, cluster_id: "my_app", join: [node()], expect: 1..3, data_dir: :memory},
  MyApp.Visits
]

{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)
load = Load.start()
Rollout.report(load, "before:", 0..0)

canary = Rollout.deploy(%{})
Rollout.report(load, "canary:", 3..4)

ring = {MyApp.Cluster, {:ring, "visits"}}
:ok = Tiebeam.Placement.weight(ring, :"canary@127.0.0.1", 100)
Rollout.report(load, "half:", 32..32)

rust = Rollout.deploy(%{"TIEBEAM_NAME" => "visits@127.0.0.1", "WEIGHT" => "100"})
:ok = Tiebeam.Placement.drain(ring, :"app@127.0.0.1")
:ok = GenServer.stop(canary)
Rollout.report(load, "switch:", 64..64)

:ok = Tiebeam.Placement.uncordon(ring, :"app@127.0.0.1")
:ok = GenServer.stop(rust)
Rollout.report(load, "rollback:", 0..0)

Load.stop(load)
{:ok, partitions} = MyApp.Visits.pages()
views = Enum.sum(for pages <- partitions, {_path, page} <- pages, do: page.views)
IO.puts("#{Load.calls(load) - views} views were lost")
