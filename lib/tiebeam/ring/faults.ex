defmodule Tiebeam.Ring.Faults do
  @moduledoc false
  # Tells a broken partition from bad requests. It runs in the partition's process, and collects the
  # facts for `tiebeam_core::placement::ring::FailedRequests`.

  alias Tiebeam.{Descendants, Native}

  # A connection is near the root of a state, and not in a large collection. These bound the search.
  @max_depth 5
  @max_width 32

  # `started` has the processes that `on_own/3` returned. Later pids in the state are data.
  defstruct [:since, started: [], count: 0, changed?: false]

  @type t :: %__MODULE__{
          started: [pid],
          since: integer | nil,
          count: non_neg_integer,
          changed?: boolean
        }

  @doc "Records a start. A restart cannot renew what the ring's own argument refers to."
  @spec new(argument :: term, state :: term) :: t
  def new(argument, state) do
    pids = for pid <- handles(state) -- [self() | handles(argument)], is_pid(pid), do: pid
    %__MODULE__{started: Enum.filter(pids, &(node(&1) != node() or Process.alive?(&1)))}
  end

  @doc "Records the state that a callback has returned."
  @spec stored(t, old :: term, new :: term) :: t
  def stored(%{changed?: false} = faults, old, new) when old !== new,
    do: %{faults | changed?: true}

  def stored(faults, _old, _new), do: faults

  @doc "Records a call or cast that has succeeded."
  @spec served(t) :: t
  def served(%{count: 0} = faults), do: faults
  def served(faults), do: %{faults | since: nil, count: 0}

  @doc "Records a failed callback, and returns whether the partition needs a restart."
  @spec failed(t, state :: term) :: {restart? :: boolean, t}
  def failed(faults, state) do
    now = System.monotonic_time(:millisecond)
    faults = %{faults | since: faults.since || now, count: min(faults.count + 1, 0xFFFFFFFF)}
    handles = handles(state)
    connections = Enum.filter(handles, &(&1 in faults.started or is_port(&1) or is_tuple(&1)))

    facts = %{
      count: faults.count,
      span: now - faults.since,
      has_connection:
        connections != [] or Descendants.owned_links(self()) != [] or Enum.any?(handles, &gone?/1),
      is_closed: Enum.any?(connections, &closed?/1),
      is_stateless: not faults.changed? and handles == [] and not stores_elsewhere?()
    }

    {Native.ring_needs_restart(facts), faults}
  end

  # Such a handle may be data, or a connection that a callback has opened or looked up.
  defp gone?(pid) when is_pid(pid), do: closed?(pid)

  defp gone?(table) do
    :ets.info(table, :id) == :undefined
  rescue
    ArgumentError -> false
  end

  defp stores_elsewhere? do
    Enum.any?(:ets.all(), &(:ets.info(&1, :owner) == self())) or
      Enum.any?(Process.get_keys(), &(not system_key?(&1)))
  end

  defp system_key?(key),
    do: is_atom(key) and String.starts_with?(Atom.to_string(key), ["$", "Elixir.Tiebeam."])

  defp closed?({:"$socket", _reference} = socket),
    do: :socket.sockname(socket) == {:error, :closed}

  defp closed?(handle) when node(handle) != node(), do: false
  defp closed?(port) when is_port(port), do: Port.info(port, :connected) == nil
  defp closed?(pid), do: not Process.alive?(pid)

  defp handles(term), do: term |> handles(@max_depth) |> Enum.uniq()

  defp handles(term, _depth) when is_pid(term) or is_port(term) or is_reference(term), do: [term]

  defp handles({:"$socket", reference} = socket, _depth) when is_reference(reference),
    do: [socket]

  defp handles(_term, 0), do: []
  defp handles(term, depth), do: term |> elements() |> Enum.flat_map(&handles(&1, depth - 1))

  defp elements(map) when map_size(map) <= @max_width, do: Map.values(map)
  defp elements(tuple) when tuple_size(tuple) <= @max_width, do: Tuple.to_list(tuple)
  defp elements(list) when length(list) <= @max_width, do: list
  defp elements(_term), do: []
end
