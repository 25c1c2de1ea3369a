defmodule Support.Game do
  @moduledoc "A `Tiebeam.DynamicSupervisor` child that keeps a score and hands it off."
  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  def start_link({_id, _to} = args, score \\ 0),
    do: GenServer.start_link(__MODULE__, {args, score})

  def start_with_info(to), do: with({:ok, pid} <- start_link({"info", to}), do: {:ok, pid, :info})

  @doc "Returns the processes of this module on this node."
  def local, do: for(pid <- Process.list(), {__MODULE__, :init, 1} == initial_call(pid), do: pid)

  defp initial_call(pid) do
    with {:dictionary, dictionary} <- Process.info(pid, :dictionary),
         do: dictionary[:"$initial_call"]
  end

  @impl Tiebeam.DynamicSupervisor
  def handoff({args, score}), do: [args, score]

  @impl GenServer
  def init({{id, to}, score}) do
    # Trapping exits makes shutdown graceful rather than immediate.
    Process.flag(:trap_exit, true)
    send(to, {:started, id, score})
    {:ok, {{id, to}, score}}
  end

  @impl GenServer
  def handle_call({:add, points}, _from, {args, score}),
    do: {:reply, score + points, {args, score + points}}

  def handle_call({:stop, reason}, _from, state), do: {:stop, reason, :ok, state}
end
