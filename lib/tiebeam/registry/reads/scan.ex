defmodule Tiebeam.Registry.Reads.Scan do
  @moduledoc false
  # Streams the registry tables in chunks, selecting either application or internal rows. Internal
  # rows are those in the scopes below, and `{:tiebeam, ...}` in the default scope.

  alias Tiebeam.Table
  alias Tiebeam.Registry.{Key, Scopes, Strong}
  alias Tiebeam.Registry.Reads.Listing

  @internal_scopes [:tiebeam_children, :tiebeam_failing, :tiebeam_meta]

  @chunk 5_000

  # Guards on the scope `$1` and the name `$2`.
  @tagged {:andalso, {:==, :"$1", :default}, {:is_tuple, :"$2"}, {:>, {:size, :"$2"}, 0},
           {:==, {:element, 1, :"$2"}, :tiebeam}}
  @internal Enum.reduce(@internal_scopes, @tagged, &{:orelse, {:==, :"$1", &1}, &2})

  @name {{:"$1", :"$2"}, :"$3", :"$4", :_}
  @membership {{:"$1", :"$2", :"$3"}, :"$4", :_}

  @doc "Streams `{scope, name, pid, metadata}`. Metadata is only copied with `:metadata`."
  @spec names(Tiebeam.name(), :application | :internal, :metadata | nil) :: Enumerable.t()
  def names(cluster, owner, metadata \\ nil) do
    strong = if owner == :application, do: Strong.names(cluster), else: []

    Scopes.tables(cluster)
    |> Stream.flat_map(&stream(&1, @name, owner, {{:"$1", :"$2", :"$3", metadata && :"$4"}}))
    |> Stream.concat(for {name, pid, meta} <- strong, do: {:strong, name, pid, meta})
    |> Stream.chunk_every(@chunk)
    |> Stream.transform(Listing.budget(), fn rows, budget ->
      Listing.filter(rows, &elem(&1, 2), budget)
    end)
  end

  @doc "Streams `{supervisor name, id, node, metadata}` of the failing children."
  @spec failing(Tiebeam.name()) :: Enumerable.t()
  def failing(cluster) do
    pattern = {{:tiebeam_failing, {:"$1", :"$2"}}, :"$3", :"$4", :_}
    guard = {:is_binary, {:map_get, :reason, :"$4"}}
    spec = [{pattern, [guard], [{{:"$1", :"$2", {:node, :"$3"}, :"$4"}}]}]
    if table = Scopes.table(cluster, :tiebeam_failing), do: select(table, spec), else: []
  end

  @doc "Returns `{kind, name, slot, node, metadata}` of the failing singletons, pools and rings."
  @spec failing_work(Tiebeam.name()) :: [{atom, term, non_neg_integer, node, map}]
  def failing_work(cluster) do
    pattern = {{:tiebeam_failing, {:"$1", :"$2", :"$3", :_}}, :"$4", :"$5", :_}
    guards = [{:is_atom, :"$1"}, {:is_binary, {:map_get, :reason, :"$5"}}]
    spec = [{pattern, guards, [{{:"$1", :"$2", :"$3", {:node, :"$4"}, :"$5"}}]}]
    Scopes.select(cluster, :tiebeam_failing, spec)
  end

  @doc "Counts the application's names in all scopes."
  @spec count_names(Tiebeam.name()) :: non_neg_integer
  def count_names(cluster) do
    spec = [{@name, [guard(:application)], [true]}]
    counts = for table <- Scopes.tables(cluster), do: :ets.select_count(table, spec)
    Enum.sum(counts) + Strong.count(cluster)
  end

  @doc "Counts the application's groups."
  @spec count_groups(Tiebeam.name()) :: non_neg_integer
  def count_groups(cluster) do
    groups = stream(Table.groups_of(cluster), @membership, :application, {{:"$1", :"$2"}})
    groups |> Stream.dedup() |> Enum.count()
  end

  @doc "Returns `{scope, group, pid, metadata}` of the application's groups."
  @spec members(Tiebeam.name()) :: [{atom, term, pid, term}]
  def members(cluster) do
    Table.groups_of(cluster)
    |> stream(@membership, :application, {{:"$1", :"$2", :"$3", :"$4"}})
    |> Enum.map(&put_elem(&1, 1, Key.to_name(elem(&1, 1))))
    |> Listing.filter(&elem(&1, 2))
  end

  @doc "Streams `{scope, group, node, metadata}` of Tiebeam's own groups."
  @spec internal_members(Tiebeam.name()) :: Enumerable.t()
  def internal_members(cluster) do
    Table.groups_of(cluster)
    |> stream(@membership, :internal, {{:"$1", :"$2", {:node, :"$3"}, :"$4"}})
    |> Stream.map(&put_elem(&1, 1, Key.to_name(elem(&1, 1))))
  end

  @doc "Returns `{name, node, token}` of the application's locks."
  @spec locks(Tiebeam.name()) :: [{term, node, non_neg_integer}]
  def locks(cluster),
    do: Enum.reject(claims(cluster, :lock), &match?({{:tiebeam, :reservation, _, _}, _, _}, &1))

  @doc "Returns `{name, node, token}` of the claims of one kind."
  @spec claims(Tiebeam.name(), :lock | :singleton) :: [{term, node, non_neg_integer}]
  def claims(cluster, kind) do
    spec = [
      {{{kind, :"$1"}, :"$2", :"$3", :_}, [{:is_pid, :"$3"}], [{{:"$1", {:node, :"$3"}, :"$2"}}]}
    ]

    for {key, node, token} <- :ets.select(Table.raft_of(cluster), spec),
        do: {Key.to_name(key), node, token}
  end

  defp guard(:internal), do: @internal
  defp guard(:application), do: {:not, @internal}

  defp stream(table, pattern, owner, result),
    do: select(table, [{pattern, [guard(owner)], [result]}])

  # The table is fixed, so that concurrent writes cannot repeat or skip rows.
  defp select(table, spec) do
    Stream.resource(
      fn ->
        :ets.safe_fixtable(table, true)
        :ets.select(table, spec, @chunk)
      end,
      fn
        {rows, continuation} -> {rows, :ets.select(continuation)}
        :"$end_of_table" = done -> {:halt, done}
      end,
      fn _state -> :ets.safe_fixtable(table, false) end
    )
  end
end
