defmodule Tiebeam.Registry.Reads.Selection do
  @moduledoc false
  # Selects a scope's names from the local tables.

  import Tiebeam.Table, only: [read: 2]

  alias Tiebeam.Registry.{Key, Name, Scopes, Strong, View, Views}
  alias Tiebeam.Registry.Reads.{Listing, Lookup}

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
      view -> if Listing.exited?(pid), do: [], else: View.keys(view, pid)
    end
  end

  @doc "Returns the names in a scope that this node owns."
  def local_names(cluster, :strong) do
    for {name, pid, _meta} <- all(cluster, :strong), node(pid) == node(), do: name
  end

  def local_names(cluster, scope) do
    # The owner of a claim is not an atom.
    local = {:orelse, {:"=:=", :"$3", node()}, {:not, {:is_atom, :"$3"}}}
    rows = [{{{scope, :"$1"}, :"$2", :_, :"$3"}, [local], [{{:"$2", :"$1"}}]}]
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

  @doc """
  Returns `{:ok, names}` if a specification can match only those names. They are distinct, and in
  the order of the ordered tables.
  """
  def literal_names(spec) do
    names = for {{name, _pid, _meta}, _guards, _body} <- spec, do: name

    if literal?(names),
      do: {:ok, names |> Name.normalize() |> Enum.uniq() |> Enum.sort_by(&Key.from_name/1)},
      else: :error
  end

  # A map is no literal, because it also matches larger maps.
  defp literal?([first | rest]), do: literal?(first) and literal?(rest)
  defp literal?(pattern) when is_tuple(pattern), do: literal?(Tuple.to_list(pattern))
  defp literal?(pattern), do: is_float(pattern) or Key.literal?(pattern)

  defp candidates(cluster, scope, spec) do
    case literal_names(spec) do
      {:ok, names} -> Lookup.entries(cluster, scope, names)
      :error -> all(cluster, scope)
    end
  end

  defp all(_cluster, :global) do
    for name <- :global.registered_names(),
        pid <- [:global.whereis_name(name)],
        is_pid(pid),
        do: {name, pid, nil}
  end

  defp all(cluster, :strong), do: Listing.filter(Strong.names(cluster), &elem(&1, 1))

  # `:"$_"` must be the triple, not the whole row.
  @triple {{{:element, 2, {:element, 1, :"$_"}}, {:element, 2, :"$_"}, {:element, 3, :"$_"}}}

  defp to_row_clause({{name, pid, meta}, guards, body}, scope) do
    body = body |> replace_whole(@triple) |> with_pid({:element, 2, :"$_"})
    {{{scope, name}, pid, meta, :_}, replace_whole(guards, @triple), body}
  end

  @doc "Makes a clause's body return `{pid, result}`, for `listed/1`. `pid` is an expression."
  def with_pid(body, pid), do: List.update_at(body, -1, &{{pid, &1}})

  @doc "Returns the result of each `{pid, result}`, unless the process has exited."
  def listed(results),
    do: for({_pid, result} <- Listing.filter(results, &elem(&1, 0)), do: result)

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

  # The table is fixed, because a continuation repeats or skips rows if a hash table is resized, and
  # may become invalid.
  defp select_rows(table, rows, limit) do
    :ets.safe_fixtable(table, true)

    try do
      table |> :ets.select(rows, limit) |> collect(limit, Listing.budget(), [])
    after
      :ets.safe_fixtable(table, false)
    end
  end

  # `:ets.select/1` may return fewer results than the limit although there are more.
  defp collect({found, continuation}, remaining, budget, results) do
    {found, budget} = Listing.filter(found, &elem(&1, 0), budget)
    found = for {_pid, result} <- found, do: result

    if length(found) >= remaining,
      do: Enum.take(found, remaining) ++ results,
      else:
        collect(:ets.select(continuation), remaining - length(found), budget, found ++ results)
  end

  defp collect(:"$end_of_table", _remaining, _budget, results), do: results
end
