defmodule Tiebeam.Ring.Fanout do
  @moduledoc false
  # Makes a caller's calls concurrently, each in a helper process that exits with the caller. Tasks
  # would count as the caller's descendants, and would leave messages with one that traps exits.

  alias Tiebeam.Descendants.Scanner
  alias Tiebeam.Net.Forwarder

  @doc "Applies `call` to each item, and returns all replies in order, or the first error."
  @spec run([item], (item -> {:ok, reply} | {:error, reason})) ::
          {:ok, [reply]} | {:error, reason}
        when item: term, reply: term, reason: term
  def run(items, call) do
    caller = self()
    tag = make_ref()
    context = Forwarder.context()

    helpers =
      for item <- items,
          do: spawn_link(fn -> help(caller, tag, context, fn -> call.(item) end) end)

    results = collect(tag, length(helpers), %{})
    results = for helper <- helpers, do: unwrap(Map.fetch!(results, helper))
    List.keyfind(results, :error, 0) || {:ok, for({:ok, reply} <- results, do: reply)}
  end

  defp help(caller, tag, context, call) do
    Scanner.exempt()
    Enum.each(context, fn {key, value} -> Process.put(key, value) end)

    result =
      try do
        call.()
      catch
        kind, reason -> {:raised, kind, reason, __STACKTRACE__}
      end

    Process.unlink(caller)
    send(caller, {tag, self(), result})
  end

  defp collect(_tag, count, results) when map_size(results) == count, do: results

  defp collect(tag, count, results) do
    receive do
      {^tag, helper, result} -> collect(tag, count, Map.put(results, helper, result))
    end
  end

  defp unwrap({:raised, kind, reason, stacktrace}), do: :erlang.raise(kind, reason, stacktrace)
  defp unwrap(result), do: result
end
