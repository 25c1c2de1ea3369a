# Nodes a and b run a job every second, one node at a time. Node app records each run, and forces
# two failovers.

Code.require_file("job.exs", __DIR__)

defmodule Runs do
  @doc "Prints each run, until there have been two on a node other than `previous`."
  def print(previous, count \\ 2)
  def print(_previous, 0), do: :ok

  def print(previous, count) do
    receive do
      {:ran, due, node} ->
        IO.puts("#{DateTime.from_unix!(due)} ran on #{node}")
        print(previous, if(node == previous, do: count, else: count - 1))
    end
  end

  @doc "Waits until the run for the current second is recorded as complete."
  def await_recorded do
    {:ok, last, _revision} = Tiebeam.KV.get(App, "jobs/report")
    if last >= System.os_time(:second), do: last, else: await_recorded()
  end
end

app = :"app@127.0.0.1"
voters = [:"a@127.0.0.1", :"b@127.0.0.1", app]

tiebeam =
  {Tiebeam, name: App, join: voters, voters: voters, data_dir: :memory, session_ttl: 1_000}

report = [cluster: App, name: "report", every: 1, run: &send({:runs, app}, {:ran, &1, node()})]

singleton =
  {Tiebeam.Singleton, cluster: App, name: "report", child: {MyApp.Job, report}, cooldown: 1_000}

if node() == app do
  Process.register(self(), :runs)
  {:ok, _} = Supervisor.start_link([tiebeam], strategy: :one_for_one)
  Runs.print(nil)

  # The active node steps down gracefully, as in a deploy.
  {active, _token} = Tiebeam.Singleton.owner({App, "report"})
  :ok = Tiebeam.Singleton.step_down(App, "report")
  IO.puts("#{active} stepped down")
  Runs.print(active)

  # The active node is killed. The job does not run until its session expires, a second later.
  {active, _token} = Tiebeam.Singleton.owner({App, "report"})
  Runs.await_recorded()
  :erpc.cast(active, :erlang, :halt, [1])
  IO.puts("#{active} was killed")
  Runs.print(active)
else
  {:ok, _} = Supervisor.start_link([tiebeam, singleton], strategy: :rest_for_one)
  IO.puts("#{node()} is up; press Ctrl-C to stop")
  Process.sleep(:infinity)
end
