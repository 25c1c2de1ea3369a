defmodule Support.Report do
  @moduledoc """
  An ExUnit formatter that records each result in the directory `TIEBEAM_REPORT`, from which
  `bin/test` prints one summary for all its VMs. `bin/test.d/common` describes the files.
  """
  use GenServer

  @impl true
  def init(options) do
    command = "#{System.get_env("TIEBEAM_REPEAT", "mix test")} --seed #{options[:seed]}"
    {:ok, %{directory: System.get_env("TIEBEAM_REPORT"), command: command}}
  end

  @impl true
  def handle_cast({:test_finished, test}, state) when state.directory != nil do
    location = "#{Path.relative_to_cwd(test.tags.file)}:#{test.tags.line}"

    if test.time > 0,
      do: append(state, "times", :io_lib.format("~.3f ~ts", [test.time / 1.0e6, location]))

    case test.state do
      nil ->
        append(state, "counts", "Elixir 1 0 0")

      # A test is invalid if its `setup_all` failed.
      {failure, _reason} when failure in [:failed, :invalid] ->
        append(state, "counts", "Elixir 0 1 0")
        append(state, "repeat", "#{state.command} #{location}")

      {:skipped, _reason} ->
        append(state, "counts", "Elixir 0 0 1")

      {:excluded, _reason} ->
        :ok
    end

    {:noreply, state}
  end

  def handle_cast(_event, state), do: {:noreply, state}

  defp append(state, file, line),
    do: File.write!(Path.join(state.directory, file), "#{line}\n", [:append])
end
