defmodule Tiebeam.Status.Scan do
  @moduledoc false
  # Streams the registry tables in chunks, selecting either application or internal rows. Internal
  # rows are those in the scopes below, and `{:tiebeam, ...}` in the default scope. Application
  # metadata is never copied.

  alias Tiebeam.Registry.{Key, Scopes}
  alias Tiebeam.Table

  @internal_scopes [:tiebeam_children, :tiebeam_failing, :tiebeam_meta]

  @chunk 5_000

  # Guards on the scope `$1` and the name `$2`.
  @tagged {:andalso, {:==, :"$1", :default}, {:is_tuple, :"$2"}, {:>, {:size, :"$2"}, 0},
           {:==, {:element, 1, :"$2"}, :tiebeam}}
  @internal Enum.reduce(@internal_scopes, @tagged, &{:orelse, {:==, :"$1", &1}, &2})

  @name {{:"$1", :"$2"}, :"$3", :_, :_}
  @membership {{:"$1", :"$2", :"$3"}, :"$4", :_}

  @doc "Streams `{scope, name, node}`."
  @spec names(Tiebeam.name(), :application | :internal) :: Enumerable.t()
  def names(cluster, owner) do
    result = {{:"$1", :"$2", {:node, :"$3"}}}
    Stream.flat_map(Scopes.tables(cluster), &stream(&1, @name, owner, result))
  end

  @doc "Streams `{supervisor name, id, node, metadata}` of the failing children."
  @spec failing(Tiebeam.name()) :: Enumerable.t()
  def failing(cluster) do
    pattern = {{:tiebeam_failing, {:"$1", :"$2"}}, :"$3", :"$4", :_}
    guard = {:is_binary, {:map_get, :reason, :"$4"}}
    spec = [{pattern, [guard], [{{:"$1", :"$2", {:node, :"$3"}, :"$4"}}]}]
    if table = Scopes.table(cluster, :tiebeam_failing), do: select(table, spec), else: []
  end

  @doc "Counts the application's names, excluding strong names."
  @spec count_names(Tiebeam.name()) :: non_neg_integer
  def count_names(cluster) do
    spec = [{@name, [guard(:application)], [true]}]
    Enum.sum(for table <- Scopes.tables(cluster), do: :ets.select_count(table, spec))
  end

  @doc "Counts the application's groups."
  @spec count_groups(Tiebeam.name()) :: non_neg_integer
  def count_groups(cluster) do
    groups = stream(Table.groups_of(cluster), @membership, :application, {{:"$1", :"$2"}})
    groups |> Stream.dedup() |> Enum.count()
  end

  @doc "Streams `{scope, group, node, metadata}` of Tiebeam's own groups."
  @spec internal_members(Tiebeam.name()) :: Enumerable.t()
  def internal_members(cluster) do
    Table.groups_of(cluster)
    |> stream(@membership, :internal, {{:"$1", :"$2", {:node, :"$3"}, :"$4"}})
    |> Stream.map(&put_elem(&1, 1, Key.to_name(elem(&1, 1))))
  end

  @doc "Returns `{name, node, token}` of the claims of one kind."
  @spec claims(Tiebeam.name(), :lock | :singleton | :name) :: [{term, node, non_neg_integer}]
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
