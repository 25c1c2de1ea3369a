defmodule Support.Ticker do
  @moduledoc "A periodic worker that appends its node's name to a file."
  use GenServer

  @interval 50

  def start_link(file), do: GenServer.start_link(__MODULE__, file)

  @doc "Returns the node of each run, in order."
  def nodes(file), do: file |> File.read!() |> String.split() |> Enum.map(&String.to_atom/1)

  @impl true
  def init(file), do: {:ok, file, 0}

  @impl true
  def handle_info(:timeout, file) do
    File.write!(file, "#{node()}\n", [:append, :raw])
    {:noreply, file, @interval}
  end
end
