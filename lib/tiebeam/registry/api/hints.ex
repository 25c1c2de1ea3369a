defmodule Tiebeam.Registry.API.Hints do
  @moduledoc false
  # Warns of calls that are valid, but probably mistakes. Each warning is logged once per cluster.

  require Logger

  alias Tiebeam.Table
  alias Tiebeam.Registry.Reads.Lookup

  @doc "Warns if a missing name is registered with an atom in place of a string, or the reverse."
  @spec check_similar(Tiebeam.name(), scope :: atom, name :: term) :: :ok
  def check_similar(cluster, scope, name) do
    registered = fn -> Enum.filter(respell(name), &Lookup.find(cluster, scope, &1)) end

    with [other | _] <- Table.if_running([], registered),
         true <- first?(cluster, :similar_name) do
      Logger.warning(
        "#{inspect(cluster)}: timed out waiting for the name #{inspect(name)}, but " <>
          "#{inspect(other)} is registered; an atom and a string are different names"
      )
    end

    :ok
  end

  # Returns the terms that differ in the type of one atom or string.
  defp respell(atom) when is_atom(atom), do: [Atom.to_string(atom)]

  defp respell(text) when is_binary(text) do
    [String.to_existing_atom(text)]
  rescue
    _no_atom in [ArgumentError, SystemLimitError] -> []
  end

  defp respell(tuple) when is_tuple(tuple) do
    for {element, index} <- Enum.with_index(Tuple.to_list(tuple)),
        other <- respell(element),
        do: put_elem(tuple, index, other)
  end

  defp respell(_other), do: []

  defp first?(cluster, topic),
    do: Table.if_running(false, fn -> Table.Config.log_once?(cluster, topic) end)
end
