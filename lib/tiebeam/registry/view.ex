defmodule Tiebeam.Registry.View do
  @moduledoc false
  # A `Tiebeam.GlobalRegistry` on this node: a view of the names (`:unique`) or of the groups
  # (`:duplicate`) of one scope. These functions run in callers.

  alias Tiebeam.Registry.{Claim, Key, Lookup}
  alias Tiebeam.{Group, Table}

  @enforce_keys [:name, :cluster, :scope, :kind, :owner, :listeners, :conflict]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          name: atom,
          cluster: Tiebeam.name(),
          scope: atom,
          kind: :unique | :duplicate,
          owner: pid,
          listeners: [atom],
          conflict: keyword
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
  def lookup(%{kind: :unique} = view, key),
    do: List.wrap(Lookup.entry(view.cluster, view.scope, key))

  def lookup(view, key) do
    for {pid, meta} <- Group.lookup(view.cluster, key, scope: view.scope),
        value <- unpack(meta),
        do: {pid, value}
  end

  @spec values(t, key :: term, pid) :: [term]
  def values(%{kind: :unique} = view, key, pid),
    do: for({^pid, value} <- lookup(view, key), do: value)

  def values(view, key, pid) do
    case :ets.lookup(Table.groups_of(view.cluster), {view.scope, Key.from_name(key), pid}) do
      [{_key, meta, _owner}] -> unpack(meta)
      [] -> []
    end
  end

  @doc "Returns the keys of a process, once for each registration."
  @spec keys(t, pid) :: [term]
  def keys(view, pid) do
    for [key, count] <- :ets.match(index(view), {{view.scope, view.kind, pid, :"$1"}, :"$2"}),
        key <- List.duplicate(Key.to_name(key), count),
        do: key
  end

  @spec any_key?(t, pid) :: boolean
  def any_key?(view, pid),
    do: :ets.match(index(view), {{view.scope, view.kind, pid, :_}, :_}, 1) != :"$end_of_table"

  @spec count(t) :: non_neg_integer
  def count(view), do: :ets.lookup_element(index(view), {view.scope, view.kind}, 2)

  # The server indexes a claimed name after its caller has returned.
  defp index(view) do
    if view.kind == :unique, do: Claim.settle(view.cluster)
    Table.index_of(view.cluster)
  end

  @doc "Sends a message to the listeners that are running."
  @spec notify(t, message :: tuple) :: :ok
  def notify(view, message) do
    for listener <- view.listeners, pid = Process.whereis(listener), do: send(pid, message)
    :ok
  end
end
