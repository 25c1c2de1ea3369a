defmodule Tiebeam.Registry.View do
  @moduledoc false
  # A `Tiebeam.GlobalRegistry` on this node: a view of the names (`:unique`) or of the groups
  # (`:duplicate`) of one scope. While the cluster is stopped, `offline` is the
  # `Tiebeam.Registry.View.Index` that holds the local entries instead. `instance` identifies the
  # instance of the cluster that has, or last had, the entries. Reads raise instead of missing
  # an entry because another instance is running. In the server's copy, `restoring` is the offline
  # table while its entries are registered again.

  alias Tiebeam.Table
  alias Tiebeam.Registry.Scopes
  alias Tiebeam.Registry.Reads.{Listing, Liveness, Lookup}
  alias Tiebeam.Registry.View.Index
  alias Tiebeam.Registry.Writes.Claim

  @enforce_keys [:name, :cluster, :scope, :kind, :owner, :listeners, :conflict]
  defstruct @enforce_keys ++ [partitions: 1, offline: nil, restoring: nil, instance: nil]

  @type t :: %__MODULE__{
          name: atom,
          cluster: Tiebeam.name(),
          scope: atom,
          kind: :unique | :duplicate,
          owner: pid,
          listeners: [atom],
          conflict: keyword,
          instance: Table.instance() | nil,
          partitions: pos_integer,
          offline: :ets.table() | nil,
          restoring: :ets.table() | nil
        }

  # A process is in a group once, but may register a duplicate key many times. Its metadata is
  # then `{@values, list}`. A single value is the metadata itself, as other APIs expect.
  @values :"$tiebeam_values"

  @doc "Returns the values that the metadata of a membership stands for."
  @spec unpack(term) :: [term]
  def unpack({@values, values}) when length(values) > 0, do: values
  def unpack(value), do: [value]

  @spec pack([term, ...]) :: term
  def pack([{@values, _escaped}] = values), do: {@values, values}
  def pack([value]), do: value
  def pack(values), do: {@values, values}

  @spec lookup(t, key :: term) :: [{pid, term}]
  def lookup(%{kind: :unique, offline: nil} = view, key),
    do: with([] <- holder(view, key), do: ensure_current!([], view))

  def lookup(view, key) do
    entries = Index.lookup(index(view), view, key)
    with [] <- Listing.filter(entries, &elem(&1, 0)), do: remote_holder(view, key)
  end

  # The cluster may be back, and know a holder on another node.
  defp remote_holder(%{kind: :unique} = view, key) do
    holder = Table.if_running([], fn -> holder(view, key) end)
    Enum.reject(holder, &(node(elem(&1, 0)) == node()))
  end

  defp remote_holder(_duplicate, _key), do: []

  defp holder(view, key) do
    case Lookup.entry(view.cluster, view.scope, key) do
      {pid, _value} = entry ->
        if Liveness.remote_exited?(view.cluster, pid), do: [], else: [entry]

      nil ->
        []
    end
  end

  @spec values(t, key :: term, pid) :: [term]
  def values(%{kind: :unique} = view, key, pid),
    do: for({^pid, value} <- lookup(view, key), do: value)

  def values(view, key, pid),
    do: if(Listing.exited?(pid), do: [], else: Index.values(index(view), view, key, pid))

  @spec entries(t) :: [{key :: term, pid, value :: term}]
  def entries(%{kind: :unique, offline: nil, scope: scope} = view) do
    spec = [{{{scope, :"$1"}, :"$2", :"$3", :_}, [], [{{:"$1", :"$2", :"$3"}}]}]
    view.cluster |> Scopes.select(scope, spec) |> ensure_current!(view)
  end

  def entries(view), do: flat_map_entries(view, & &1)

  @doc "Returns the indexed entries of some keys, including those of exited processes."
  @spec entries(t, keys :: [term]) :: [{key :: term, pid, value :: term}]
  def entries(view, keys) do
    index = index(view)

    for key <- keys,
        {pid, value} <- with([] <- Index.lookup(index, view, key), do: remote_holder(view, key)),
        do: {key, pid, value}
  end

  @doc "Passes all indexed entries to `fun` in chunks, and concatenates its results."
  @spec flat_map_entries(t, ([{key :: term, pid, value :: term}] -> [result])) :: [result]
        when result: term
  def flat_map_entries(view, fun), do: Index.flat_map_entries(index(view), view, fun)

  @doc "Returns the keys of a process, once for each registration."
  @spec keys(t, pid) :: [term]
  def keys(view, pid), do: Index.keys(index(view), view, pid)

  @spec any_key?(t, pid) :: boolean
  def any_key?(view, pid), do: Index.any_key?(index(view), view, pid)

  @spec count(t) :: non_neg_integer
  def count(view), do: Index.count(index(view), view)

  @doc "Waits until the server has indexed the caller's keys, and notified the listeners."
  @spec sync(t) :: :ok
  def sync(%{kind: :unique, offline: nil} = view), do: Claim.sync(view.cluster)
  def sync(_view), do: :ok

  defp index(view) do
    sync(view)
    view.offline || ensure_current!(Table.index_of(view.cluster), view)
  end

  @doc """
  Returns the result of a read, unless it may come from another instance of the cluster. A holder
  of a unique key is correct in any instance, so successful lookups skip this.
  """
  @spec ensure_current!(result, t) :: result when result: term
  def ensure_current!(result, view) do
    Table.ensure_instance!(view.cluster, view.instance)
    result
  end

  @doc "Indexes the values of a process, and notifies the listeners of new ones at the end."
  @spec put(t, :ets.table(), key :: term, pid, [term]) :: :ok
  def put(view, index, key, pid, values) do
    known = Index.put(index, view, key, pid, values)
    Enum.each(Enum.drop(values, known), &notify(view, {:register, view.name, key, pid, &1}))
  end

  @doc "Sends a message to the listeners that are running."
  @spec notify(t, message :: tuple) :: :ok
  def notify(view, message) do
    for listener <- view.listeners, pid = Process.whereis(listener), do: send(pid, message)
    :ok
  end
end
