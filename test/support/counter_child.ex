defmodule Support.CounterChild do
  @moduledoc """
  A counter that hands off its count. Each start runs the node's hook, with which tests make
  starts slow or fail.
  """
  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  def spec(id, options \\ []),
    do: Enum.into(options, %{id: id, start: {__MODULE__, :start_link, [id]}})

  def start_link(id, count \\ 0) do
    case id do
      {:named, cluster, name} ->
        GenServer.start_link(__MODULE__, {id, count},
          name: {:via, Tiebeam.Registry, {cluster, name}}
        )

      _id ->
        GenServer.start_link(__MODULE__, {id, count})
    end
  end

  @doc "Sets the hook that runs at each start. It receives `:init` or `:continue`, and the id."
  def hook(hook), do: :persistent_term.put(__MODULE__, hook)

  @doc "Returns the calling child's fencing token, or `nil` on a release that has none."
  def token do
    if function_exported?(Tiebeam.DynamicSupervisor, :token, 0),
      do: Tiebeam.DynamicSupervisor.token()
  end

  def fail(_step, _id), do: exit(:no_database)

  @doc "Waits for the message `:signal`, and then reads a child's counter."
  def call_on_signal(supervisor, id) do
    receive do: (:signal -> Tiebeam.DynamicSupervisor.call(supervisor, id, :get))
  end

  @doc "As the function of `{:run, function}`, keeps a child busy until it receives `:signal`."
  def await_signal(state), do: receive(do: (:signal -> {:noreply, state}))

  @doc "As the function of a call `{:run, function}`, makes `handoff/1` raise from then on."
  def break_handoff(_from, _state), do: {:reply, :ok, :broken}

  @doc "Increments these children's counters in a loop until `stop_load/1`."
  def start_load(supervisor, ids) do
    for ids <- Enum.chunk_every(ids, 10), do: spawn(fn -> load(supervisor, ids, []) end)
  end

  @doc "Returns `{id, result}` for each call."
  def stop_load(callers) do
    for caller <- callers, do: send(caller, {:stop, self()})
    Enum.flat_map(callers, fn caller -> receive do: ({^caller, results} -> results) end)
  end

  defp load(supervisor, ids, results) do
    results =
      for(
        id <- ids,
        do: {id, Tiebeam.DynamicSupervisor.call(supervisor, id, :up, timeout: 30_000)}
      ) ++
        results

    receive do
      {:stop, from} -> send(from, {self(), results})
    after
      5 -> load(supervisor, ids, results)
    end
  end

  @impl Tiebeam.DynamicSupervisor
  def handoff({id, count}), do: [id, count]

  @impl GenServer
  def init({id, _count} = state) do
    run_hook(:init, id)
    {:ok, state, {:continue, :load}}
  end

  @impl GenServer
  def handle_continue(:load, {id, _count} = state) do
    run_hook(:continue, id)
    {:noreply, state}
  end

  defp run_hook(step, id),
    do: if(hook = :persistent_term.get(__MODULE__, nil), do: hook.(step, id))

  @impl GenServer
  def handle_call(:up, _from, {id, count}), do: {:reply, count + 1, {id, count + 1}}
  def handle_call(:get, _from, {_id, count} = state), do: {:reply, count, state}
  def handle_call(:token, _from, state), do: {:reply, token(), state}
  def handle_call({:put, value}, _from, {id, _count}), do: {:reply, :ok, {id, value}}
  def handle_call({:apply, m, f, a}, _from, state), do: {:reply, apply(m, f, a), state}
  def handle_call({:run, function}, from, state), do: function.(from, state)

  @impl GenServer
  def handle_cast(:up, {id, count}), do: {:noreply, {id, count + 1}}

  @impl GenServer
  def handle_info({:run, function}, state), do: function.(state)
end
