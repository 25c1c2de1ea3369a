# Nodes a and b run a job every second, one node at a time. Node app records each run, and forces
# two failovers.

Code.require_file("job.exs", __DIR__)

defmodule Runs do
  @doc "Collects the scheduled times of the runs, in order, up to the first one after `second`."
  def until(second, runs \\ []) do
    receive do
      {:ran, due} when due > second -> Enum.reverse([due | runs])
      {:ran, due} -> until(second, [due | runs])
    end
  end

  def each_once?(runs), do: runs == Enum.to_list(hd(runs)..List.last(runs))

  @doc "Waits until the run for the current second is recorded as complete."
  def settled do
    {:ok, last, _revision} = Tiebeam.KV.get(App, "jobs/report")
    if last >= System.os_time(:second), do: last, else: settled()
  end
end

app = :"app@127.0.0.1"
voters = [:"a@127.0.0.1", :"b@127.0.0.1", app]
tiebeam = {Tiebeam, name: App, join: voters, voters: voters, session_ttl: 1_000}

report = [cluster: App, name: "report", every: 1, run: &send({:runs, app}, {:ran, &1})]

singleton =
  {Tiebeam.Singleton, cluster: App, name: "report", child: {MyApp.Job, report}, cooldown: 1_000}

if node() == app do
  Process.register(self(), :runs)
  {:ok, _} = Supervisor.start_link([tiebeam], strategy: :one_for_one)
  [first] = Runs.until(0)
  IO.puts("the job runs")

  # The active node steps down gracefully, as in a deploy.
  {one, _token} = Tiebeam.Singleton.whereis(App, "report")
  :ok = Tiebeam.Singleton.step_down(App, "report")
  runs = Runs.until(first + 3)
  {two, _token} = Tiebeam.Singleton.whereis(App, "report")

  IO.puts(
    "another node runs it: #{two != one}; each second once: #{Runs.each_once?([first | runs])}"
  )

  # The active node is killed. The job does not run until its session expires, a second later.
  killed = Runs.settled()
  :erpc.cast(two, :erlang, :halt, [1])
  runs = runs ++ Runs.until(killed + 4)
  {three, _token} = Tiebeam.Singleton.whereis(App, "report")

  IO.puts(
    "killed; another node runs it: #{three != two}; each second once: #{Runs.each_once?([first | runs])}"
  )
else
  {:ok, _} = Supervisor.start_link([tiebeam, singleton], strategy: :rest_for_one)
  IO.puts("#{node()} is up; press Ctrl-C to stop")
  Process.sleep(:infinity)
end
