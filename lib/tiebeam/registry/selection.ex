defmodule Tiebeam.Registry.Selection do
  @moduledoc false
  # Selects a scope's names from the local tables.

  import Tiebeam.Table, only: [read: 2]

  alias Tiebeam.Registry.{Key, Lookup, Scopes, Strong, View, Views}

  @doc """
  Returns the names in a scope; with `{:ok, tag}`, only those with the tag in their metadata.
  """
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

  @doc "Returns the names of a process in a scope."
  def names_of(cluster, scope, pid) do
    case read(cluster, fn -> Views.get(cluster, scope, :unique) end) do
      nil -> select(cluster, [{{:"$1", pid, :_}, [], [:"$1"]}], scope, :infinity)
      view -> if Lookup.listed?(pid), do: View.keys(view, pid), else: []
    end
  end

  @doc "Returns the names in a scope that this node owns."
  def local_names(cluster, :strong) do
    for {name, pid, _meta} <- all(cluster, :strong), node(pid) == node(), do: name
  end

  def local_names(cluster, scope) do
    rows =
      for owner <- [node(), {:claim, :_, :_}],
          do: {{{scope, :"$1"}, :"$2", :_, owner}, [], [{{:"$2", :"$1"}}]}

    listed(read(cluster, fn -> Scopes.select(cluster, scope, rows) end))
  end

  @doc "Returns at most `limit` results of a match specification for `{name, pid, metadata}`."
  def select(cluster, spec, scope, limit) do
    compiled = compile!(spec)

    if scope in [:global, :strong] do
      results = cluster |> candidates(scope, spec) |> :ets.match_spec_run(compiled)
      if limit == :infinity, do: results, else: Enum.take(results, limit)
    else
      rows = Enum.map(spec, &to_row_clause(&1, scope))
      read(cluster, fn -> select_rows(Scopes.table(cluster, scope), rows, limit) end)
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

  @doc "Returns `{:ok, name}` if a specification can match only that name."
  def single_name([{{name, _pid, _meta}, _guards, _body}]),
    do: if(Key.literal?(name), do: {:ok, name}, else: :error)

  def single_name(_spec), do: :error

  defp candidates(cluster, scope, spec) do
    case single_name(spec) do
      {:ok, name} ->
        for {pid, meta} <- [Lookup.entry(cluster, scope, name)], do: {name, pid, meta}

      :error ->
        all(cluster, scope)
    end
  end

  defp all(_cluster, :global) do
    for name <- :global.registered_names(),
        pid <- [:global.whereis_name(name)],
        is_pid(pid),
        do: {name, pid, nil}
  end

  defp all(cluster, :strong), do: Enum.filter(Strong.names(cluster), &Lookup.listed?(elem(&1, 1)))

  # `:"$_"` must be the triple, not the whole row.
  @triple {{{:element, 2, {:element, 1, :"$_"}}, {:element, 2, :"$_"}, {:element, 3, :"$_"}}}

  # Each result comes with its process, for `listed/1`.
  defp to_row_clause({{name, pid, meta}, guards, body}, scope) do
    body = body |> replace_whole(@triple) |> List.update_at(-1, &{{{:element, 2, :"$_"}, &1}})
    {{{scope, name}, pid, meta, :_}, replace_whole(guards, @triple), body}
  end

  defp listed(results), do: for({pid, result} <- results, Lookup.listed?(pid), do: result)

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

  defp select_rows(table, _rows, limit) when table == nil or limit == 0, do: []
  defp select_rows(table, rows, :infinity), do: listed(:ets.select(table, rows))

  defp select_rows(table, rows, limit),
    do: table |> :ets.select(rows, limit) |> collect(limit, [])

  # `:ets.select/1` may return fewer results than the limit although there are more.
  defp collect({found, continuation}, remaining, results) do
    case listed(found) do
      found when length(found) >= remaining -> Enum.take(found, remaining) ++ results
      found -> collect(:ets.select(continuation), remaining - length(found), found ++ results)
    end
  end

  defp collect(:"$end_of_table", _remaining, results), do: results
end
