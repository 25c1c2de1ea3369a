defmodule Support.ToldDiscovery do
  @moduledoc """
  A discovery strategy that returns scripted results in order and repeats the last. The result
  `:raise` raises.
  """
  @behaviour Tiebeam.Discovery

  @doc "Starts an agent with the scripted results, for the `:answers` option."
  def answers(answers),
    do: ExUnit.Callbacks.start_supervised!({Agent, fn -> {answers, 0} end}, id: make_ref())

  def tell(agent, answers), do: Agent.update(agent, fn {_answers, _looks} -> {answers, 0} end)

  @doc "Returns the number of lookups since the last `tell/2`."
  def looks(agent), do: Agent.get(agent, fn {_answers, looks} -> looks end)

  @impl true
  def init(options), do: Keyword.fetch!(options, :answers)

  @impl true
  def find(agent) do
    case Agent.get_and_update(agent, &next/1) do
      :raise -> raise "a fault of the user's"
      {known, nodes} -> {known, nodes, agent}
    end
  end

  defp next({[last], looks}), do: {last, {[last], looks + 1}}
  defp next({[answer | rest], looks}), do: {answer, {rest, looks + 1}}

  @doc """
  A `:connect` stub that reports the node to `test` and returns `result`, calling it if it is a
  function.
  """
  def connect(test, result, node) do
    send(test, {:connect, node})
    if is_function(result), do: result.(), else: result
  end

  @doc "A `:connect` stub that hangs, as with an unresponsive node."
  def dial_silence(_node), do: Process.sleep(:infinity)
end
