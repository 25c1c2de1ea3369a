defmodule Tiebeam.Registry.Selection do
  @moduledoc false
  # Selects a scope's names from the local tables.

  import Tiebeam.Table, only: [read: 2]

  alias Tiebeam.Registry.Strong

  @doc """
  Returns the names in a scope; with `{:ok, tag}`, only those with the tag in their metadata.
  """
  def names(_cluster, :global, :error), do: :global.registered_names()

  def names(cluster, scope, {:ok, tag}) do
    tagged = [{{:"$1", :_, %{tags: :"$2"}}, [], [{{:"$1", :"$2"}}]}]
    for {name, tags} <- select(cluster, tagged, scope, :infinity), tag?(tags, tag), do: name
  end

  def names(cluster, scope, :error),
    do: select(cluster, [{{:"$1", :_, :_}, [], [:"$1"]}], scope, :infinity)

  # Whether a tag is in a list. Remote metadata may contain a non-list or an improper list.
  def tag?([tag | _tags], tag), do: true
  def tag?([_other | tags], tag), do: tag?(tags, tag)
  def tag?(_tags, _tag), do: false

  @doc "Returns the names in a scope that this node owns."
  def local_names(cluster, :strong) do
    for {name, pid, _meta} <- Strong.names(cluster), node(pid) == node(), do: name
  end

  def local_names(cluster, scope) do
    rows =
      for owner <- [node(), {:claim, :_, :_}], do: {{{scope, :"$1"}, :_, :_, owner}, [], [:"$1"]}

    read(cluster, fn -> :ets.select(cluster, rows) end)
  end

  @doc "Returns at most `limit` results of a match specification for `{name, pid, metadata}`."
  def select(cluster, spec, scope, limit) do
    compiled = compile!(spec)

    if scope in [:global, :strong] do
      results = cluster |> all(scope) |> :ets.match_spec_run(compiled)
      if limit == :infinity, do: results, else: Enum.take(results, limit)
    else
      rows = Enum.map(spec, &of_rows(&1, scope))
      read(cluster, fn -> select_rows(cluster, rows, limit) end)
    end
  end

  @doc "Compiles a match specification for `{name, pid, metadata}`. Raises if it is invalid."
  def compile!(spec) do
    unless is_list(spec) and
             Enum.all?(
               spec,
               &match?({{_name, _pid, _meta}, guards, _body} when is_list(guards), &1)
             ),
           do: raise(ArgumentError)

    :ets.match_spec_compile(spec)
  rescue
    ArgumentError ->
      reraise ArgumentError,
              "expected a match specification of {name, pid, metadata}, " <>
                "as in [{{:\"$1\", :_, :_}, [], [:\"$1\"]}], got: " <>
                inspect(spec),
              __STACKTRACE__
  end

  defp all(_cluster, :global) do
    for name <- :global.registered_names(),
        pid <- [:global.whereis_name(name)],
        is_pid(pid),
        do: {name, pid, nil}
  end

  defp all(cluster, :strong), do: Strong.names(cluster)

  # `:"$_"` must be the triple, not the whole row.
  @triple {{{:element, 2, {:element, 1, :"$_"}}, {:element, 2, :"$_"}, {:element, 3, :"$_"}}}

  # Rewrites a match specification clause for the table's row format.
  defp of_rows({{name, pid, meta}, guards, body}, scope),
    do:
      {{{scope, name}, pid, meta, :_}, replace_whole(guards, @triple),
       replace_whole(body, @triple)}

  @doc ~S(Replaces `:"$_"` in the guards or the body of a match specification.)
  def replace_whole(:"$_", whole), do: whole
  def replace_whole({:const, _term} = constant, _whole), do: constant

  def replace_whole(term, whole) when is_tuple(term),
    do: term |> Tuple.to_list() |> replace_whole(whole) |> List.to_tuple()

  def replace_whole([first | rest], whole),
    do: [replace_whole(first, whole) | replace_whole(rest, whole)]

  def replace_whole(%{} = map, whole),
    do:
      :maps.from_list(
        for {k, v} <- Map.to_list(map), do: {replace_whole(k, whole), replace_whole(v, whole)}
      )

  def replace_whole(term, _whole), do: term

  defp select_rows(cluster, rows, :infinity), do: :ets.select(cluster, rows)
  defp select_rows(_cluster, _rows, 0), do: []

  defp select_rows(cluster, rows, limit),
    do: cluster |> :ets.select(rows, limit) |> more(limit, [])

  # `:ets.select/1` may return fewer results than the limit although there are more.
  defp more({found, continuation}, left, results) when length(found) < left,
    do: continuation |> :ets.select() |> more(left - length(found), found ++ results)

  defp more({found, _continuation}, left, results), do: Enum.take(found, left) ++ results
  defp more(:"$end_of_table", _left, results), do: results
end
