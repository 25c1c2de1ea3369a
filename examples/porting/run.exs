# Moves a server from this node to Rust and back, while callers keep it busy.

Code.require_file("pricing.exs", __DIR__)
Code.require_file("load.exs", __DIR__)
Logger.configure(level: :warning)

defmodule Rollout do
  @program Path.expand("debug/examples/porting", System.get_env("CARGO_TARGET_DIR", "target"))
  @calls String.to_integer(System.get_env("CALLS", "5000"))

  # Stands for your platform. The program gets SIGTERM when the returned process is stopped.
  def deploy(name, weight) do
    env = %{
      "TIEBEAM_NAME" => "#{name}",
      "TIEBEAM_COOKIE" => "#{Node.get_cookie()}",
      "TIEBEAM_JOIN" => "#{node()}",
      "TIEBEAM_LISTEN" => "127.0.0.1",
      "WEIGHT" => "#{weight}"
    }

    {:ok, program} = Tiebeam.Command.start_link(run: [@program], env: env)
    await_worker(name)
    program
  end

  def await_worker(name) do
    await(fn -> name in Enum.map(Tiebeam.Pool.workers({MyApp.Cluster, "pricing"}), &node/1) end)
  end

  # Prints Rust's share of the next calls, and all failures since the start.
  def report(load, step) do
    {calls, rust} = {Load.calls(load), Load.count(load, :rust)}
    await(fn -> Load.calls(load) >= calls + @calls end)
    share = round(100 * (Load.count(load, :rust) - rust) / (Load.calls(load) - calls))
    failures = "#{Load.count(load, :failed)} of #{Load.calls(load)} calls have failed"
    IO.puts("#{String.pad_trailing(step, 9)} #{share}% in Rust; #{failures}")
  end

  defp await(condition) do
    if not condition.() do
      Process.sleep(10)
      await(condition)
    end
  end
end

children = [
  {Tiebeam, name: MyApp.Cluster},
  {Tiebeam.Pool, cluster: MyApp.Cluster, name: "pricing", child: MyApp.Pricing}
]

{:ok, _} = Supervisor.start_link(children, strategy: :rest_for_one)
load = Load.start()
Rollout.report(load, "before:")

canary = Rollout.deploy(:"canary@127.0.0.1", 5)
Rollout.report(load, "canary:")

pool = {MyApp.Cluster, {:pool, "pricing"}}
:ok = Tiebeam.Placement.weight(pool, :"canary@127.0.0.1", 100)
Rollout.report(load, "half:")

rust = Rollout.deploy(:"pricing@127.0.0.1", 100)
:ok = Tiebeam.Placement.drain(pool, :"app@127.0.0.1")
:ok = GenServer.stop(canary)
Rollout.report(load, "switch:")

:ok = Tiebeam.Placement.uncordon(pool, :"app@127.0.0.1")
Rollout.await_worker(:"app@127.0.0.1")
:ok = GenServer.stop(rust)
Rollout.report(load, "rollback:")
