defmodule Support.Parity.Load do
  @moduledoc """
  Keeps calls to one feature running and queued, and records what becomes of each. Runs on the
  caller's node. Every call adds a unique item.
  """
  use GenServer

  alias Support.Parity.Caller

  @doc "Returns the number of concurrent calls."
  def concurrency, do: 3

  def start(feature), do: GenServer.start(__MODULE__, feature, name: name(feature))

  @doc """
  Waits for the running calls. Returns the items that were `:acknowledged` by a reply, those that
  callees reported as `:handled`, and the `:errors`.
  """
  def stop(feature), do: GenServer.call(name(feature), :stop, :infinity)

  defp name(feature), do: Module.concat(__MODULE__, feature)

  @impl true
  def init(feature) do
    record = %{acknowledged: [], handled: [], errors: []}
    state = %{feature: feature, next: 0, running: 0, stopper: nil, record: record}
    {:ok, Enum.reduce(1..concurrency(), state, fn _, state -> start_call(state) end)}
  end

  @impl true
  def handle_call(:stop, from, state), do: {:noreply, %{state | stopper: from}}

  @impl true
  def handle_info({:handled, item}, state), do: {:noreply, record(state, :handled, item)}

  def handle_info({:finished, list, entry}, state) do
    case record(%{state | running: state.running - 1}, list, entry) do
      %{stopper: nil} = state ->
        {:noreply, start_call(state)}

      %{running: 0} = state ->
        GenServer.reply(state.stopper, state.record)
        {:stop, :normal, state}

      state ->
        {:noreply, state}
    end
  end

  defp record(state, list, entry), do: update_in(state.record[list], &[entry | &1])

  defp start_call(%{feature: feature, next: item} = state) do
    load = self()
    key = Enum.at(Caller.keys(), rem(item, Enum.count(Caller.keys())))

    spawn_link(fn ->
      result = Caller.call(feature, key, {:work, item, load})
      # Paces the calls that no callee delays.
      if feature == :machine or match?({:error, _}, result), do: Process.sleep(50)

      case result do
        {:ok, {_node, []}} -> send(load, {:finished, :acknowledged, item})
        {:error, reason} -> send(load, {:finished, :errors, reason})
      end
    end)

    %{state | next: item + 1, running: state.running + 1}
  end
end
