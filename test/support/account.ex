defmodule Support.Account do
  @moduledoc """
  A server that knows nothing of Tiebeam. It traps exits, crashes on unexpected messages, and
  reports its `terminate/2`.
  """

  use GenServer

  def child_spec({name, _observer} = argument),
    do: %{id: name, start: {__MODULE__, :start_link, [argument]}}

  def start_link({name, observer}), do: GenServer.start_link(__MODULE__, observer, name: name)

  @doc "Starts a supervisor that tolerates no restart."
  def start_supervisor(names) do
    children = for name <- names, do: {__MODULE__, {name, nil}}
    Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 0)
  end

  @doc "Makes an account start linked accounts, which report to the caller."
  def start_helpers(account, count) do
    observer = self()
    start = fn -> for _ <- 1..count, do: elem(GenServer.start_link(__MODULE__, observer), 1) end
    GenServer.call(account, start, :infinity)
  end

  @impl true
  def init(observer) do
    Process.flag(:trap_exit, true)
    {:ok, observer}
  end

  @impl true
  def handle_call(function, _from, observer), do: {:reply, function.(), observer}

  @impl true
  def handle_info({:run, function}, observer) do
    function.()
    {:noreply, observer}
  end

  @impl true
  def terminate(_reason, observer), do: observer && send(observer, {:terminate, self()})
end
