defmodule Tiebeam.Registry.Hints do
  @moduledoc false
  # Warns of calls that are valid, but probably mistakes. Each warning is logged once per cluster.

  require Logger

  alias Tiebeam.Registry.Lookup
  alias Tiebeam.Table

  @doc """
  Warns if metadata has one of the `options` of `function`, whose caller has passed no options.
  Only the key is logged, because metadata may hold secrets.
  """
  @spec check_metadata(Tiebeam.name(), term, options :: [atom], function :: String.t()) :: :ok
  def check_metadata(cluster, [{key, _value} | rest], options, function) do
    cond do
      key not in options ->
        check_metadata(cluster, rest, options, function)

      first?(cluster, {:options_as_metadata, function}) ->
        Logger.warning(
          "#{inspect(cluster)}: #{function} took the option #{inspect(key)} for metadata, so " <>
            "the option has no effect. Put the metadata, or nil, before the options. If you " <>
            "mean metadata, put [] after it"
        )

      true ->
        :ok
    end
  end

  def check_metadata(_cluster, _metadata, _options, _function), do: :ok

  @doc "Warns if a `:via` name has options in the place of its metadata."
  @spec check_via(tuple) :: :ok
  def check_via({cluster, scope, _name, metadata}) do
    if scope != :strong and strong?(metadata) and first?(cluster, :scope_as_metadata) do
      Logger.warning(
        "#{inspect(cluster)}: a :via name took the option :scope for metadata, so the name " <>
          "is not strong. Write {cluster, :strong, name}. If you mean metadata, put [] after it"
      )
    end

    check_metadata(cluster, metadata, [:on_conflict, :resolve], "a :via name")
  end

  def check_via(_name), do: :ok

  # Metadata may be an improper list.
  defp strong?([{_key, _value} = pair | rest]), do: pair == {:scope, :strong} or strong?(rest)
  defp strong?(_metadata), do: false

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
