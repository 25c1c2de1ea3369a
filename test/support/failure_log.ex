defmodule Support.FailureLog do
  @moduledoc """
  An ExUnit formatter that prints the last output lines of a failed test's OS processes.

  A process belongs to the test that started it, or to the module if started in `setup_all`.

  Also summarizes each failure in one line at the end of the run, because CI may keep only the
  tail of its log, and lists why tests were skipped.
  """
  use GenServer

  @table __MODULE__
  # Enough to see a crash report and what led to it.
  @max_lines 60

  # Fits the test, error and location.
  @max_summary_length 900

  @doc "Creates the table. Call it once, before the tests."
  def open, do: :ets.new(@table, [:named_table, :public, :duplicate_bag])

  @doc "Attributes OS processes that the caller starts from now on to this test."
  def enter(module, test \\ :all), do: Process.put(__MODULE__, {module, test})

  def scope, do: Process.get(__MODULE__)

  def add({scope, label}, data),
    do: :ets.insert(@table, {scope, label, System.unique_integer([:monotonic]), data})

  @doc "Records a line that is printed only if the calling test fails."
  def note(line), do: add({scope(), "notes"}, line <> "\n")

  @doc "Prints a line for each reason to skip tests, and for each failure of the run."
  def summarize do
    for {{:skipped, reason}, count} <- Enum.frequencies(:ets.lookup(@table, :skipped)),
        do: IO.puts("Skipped #{count}: #{reason}")

    for {:failed, line} <- :ets.lookup(@table, :failed), do: IO.puts(["Failed: ", line])
  end

  @impl true
  def init(_opts), do: {:ok, nil}

  @impl true
  def handle_cast({:test_finished, %ExUnit.Test{state: {:failed, failures}} = test}, s) do
    store_summary(ExUnit.Formatter.format_test_failure(test, failures, 1, :infinity, &plain/2))
    print({test.module, test.name}, "by the programs of #{test.name}")
    print({test.module, :all}, "by the programs of #{inspect(test.module)}")
    {:noreply, s}
  end

  def handle_cast({:test_finished, %ExUnit.Test{state: {:skipped, reason}}}, s) do
    :ets.insert(@table, {:skipped, reason})
    {:noreply, s}
  end

  def handle_cast({:test_finished, test}, s) do
    :ets.delete(@table, {test.module, test.name})
    {:noreply, s}
  end

  def handle_cast({:module_finished, module}, s) do
    with {:failed, failures} <- module.state,
         do:
           store_summary(
             ExUnit.Formatter.format_test_all_failure(module, failures, 1, :infinity, &plain/2)
           )

    :ets.delete(@table, {module.name, :all})
    {:noreply, s}
  end

  def handle_cast(_event, s), do: {:noreply, s}

  defp store_summary(report) do
    ["1)" | words] = String.split(report)

    :ets.insert(
      @table,
      {:failed, words |> Enum.join(" ") |> String.slice(0, @max_summary_length)}
    )
  end

  defp plain(:diff_enabled?, _default), do: false
  defp plain(_style, text), do: text

  defp print(scope, title) do
    logs = @table |> :ets.lookup(scope) |> Enum.group_by(&elem(&1, 1)) |> Enum.sort()

    for {label, chunks} <- logs do
      lines =
        chunks |> Enum.sort_by(&elem(&1, 2)) |> Enum.map_join(&elem(&1, 3)) |> String.split("\n")

      IO.puts([
        "\n---- written ",
        title,
        ": ",
        label,
        "\n",
        lines |> Enum.take(-@max_lines) |> Enum.join("\n")
      ])
    end
  end
end
