defmodule Support.ScriptedDiscovery do
  @moduledoc """
  A discovery strategy that returns scripted results in order and repeats the last. The result
  `:raise` raises.
  """
  @behaviour Tiebeam.Discovery

  @doc "Starts an agent with the scripted results, for the `:script` option."
  def start_script(results),
    do: ExUnit.Callbacks.start_supervised!({Agent, fn -> {results, 0} end}, id: make_ref())

  def set_results(agent, results),
    do: Agent.update(agent, fn {_results, _lookups} -> {results, 0} end)

  @doc "Returns the number of lookups since the last `set_results/2`."
  def lookup_count(agent), do: Agent.get(agent, fn {_results, lookups} -> lookups end)

  @impl true
  def init(options), do: Keyword.fetch!(options, :script)

  @impl true
  def find(agent) do
    case Agent.get_and_update(agent, &next/1) do
      :raise -> raise "a fault of the user's"
      {status, nodes} -> {status, nodes, agent}
    end
  end

  defp next({[last], lookups}), do: {last, {[last], lookups + 1}}
  defp next({[result | rest], lookups}), do: {result, {rest, lookups + 1}}

  @doc """
  A `:connect` stub that reports the node to `test` and returns `result`, calling it if it is a
  function.
  """
  def connect(test, result, node) do
    send(test, {:connect, node})
    if is_function(result), do: result.(), else: result
  end

  @doc "A `:connect` stub that hangs, as with an unresponsive node."
  def hang(_node), do: Process.sleep(:infinity)
end
