defmodule Load do
  @moduledoc "Visits pages from 16 processes without a pause, and checks every reply."

  @counters [ok: 1, failed: 2]

  def start do
    counters = :counters.new(length(@counters), [])
    tasks = for caller <- 1..16, do: Task.async(fn -> loop(counters, caller, %{}) end)
    %{counters: counters, tasks: tasks}
  end

  def stop(load) do
    for task <- load.tasks, do: send(task.pid, :stop)
    Task.await_many(load.tasks, :infinity)
  end

  @doc "Returns the number of calls so far that were `:ok`, or that `:failed`."
  def count(load, outcome), do: :counters.get(load.counters, @counters[outcome])

  def calls(load), do: count(load, :ok) + count(load, :failed)

  # Each caller has its own pages, so it knows how many views each must have.
  defp loop(counters, caller, views) do
    path = "/#{caller}/#{:rand.uniform(20)}"
    views = Map.update(views, path, 1, &(&1 + 1))
    :counters.add(counters, @counters[visit(path, views[path])], 1)

    receive do
      :stop -> :ok
    after
      0 -> loop(counters, caller, views)
    end
  end

  defp visit(path, expected) do
    case MyApp.Visits.visit(path, "user#{:rand.uniform(10)}") do
      {:ok, ^expected} ->
        :ok

      other ->
        IO.inspect(other, label: "expected #{expected} views of #{path}")
        :failed
    end
  end
end
