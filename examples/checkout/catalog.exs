defmodule Catalog do
  @moduledoc "Runs on each Elixir node. The Rust application finds it in a process group."

  use GenServer

  def start_link(cluster), do: GenServer.start_link(__MODULE__, cluster)

  @impl true
  def init(cluster) do
    :ok = Tiebeam.Group.join(cluster, "catalog", self())
    {:ok, %{"tea" => 320, "coffee" => 450}}
  end

  @impl true
  def handle_call({:price, item}, _from, prices) do
    case prices do
      %{^item => price} -> {:reply, {:ok, price}, prices}
      %{} -> {:reply, {:error, :unknown}, prices}
    end
  end
end
