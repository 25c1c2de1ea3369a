defmodule Tiebeam.Table.Status do
  @moduledoc false
  # What the checks, the metrics and the status page read beside the health. It outlasts
  # a restart of the server.

  import Tiebeam.Table, only: [read: 2]

  @type quorum :: %{
          voters: [node],
          lost: [node],
          alive: non_neg_integer,
          needed: pos_integer,
          expected: pos_integer,
          tolerates: non_neg_integer,
          majority_zone: String.t() | nil
        }

  @typedoc "`observation` has the fields of the core's `health::Observation`."
  @type t :: %{
          observation: map,
          quorum: quorum | nil,
          store: %{bytes: non_neg_integer, limit: pos_integer} | nil,
          zones: [{node, String.t()}],
          unreached: [node],
          outdated: [node],
          dead_listed: [node],
          unlinked: [node],
          unavailable: %{(:cause | :remedy | :command) => String.t() | nil} | nil,
          orphaned_failures: [{name :: binary, node, metadata :: binary}],
          unowned: [
            %{
              kind: atom,
              name: binary,
              partitions: pos_integer | nil,
              children: pos_integer | nil,
              is_overdue: boolean
            }
          ]
        }

  @doc "Raises `ArgumentError` until the server has started."
  @spec get(Tiebeam.name()) :: t
  def get(cluster), do: read(cluster, fn -> :ets.lookup_element(cluster, :observed, 2) end)

  @doc "Returns the leader and its term. A learner remembers a leader that has lost its quorum."
  @spec leader(Tiebeam.name()) :: {node | nil, non_neg_integer}
  def leader(cluster) do
    {leader, term} = Tiebeam.Table.Raft.leader(cluster)

    case get(cluster).quorum do
      %{alive: alive, needed: needed} when alive < needed -> {nil, term}
      _quorum -> {leader, term}
    end
  end

  @spec put(Tiebeam.name(), t) :: true
  def put(cluster, status), do: :ets.insert(cluster, {:observed, status})

  @doc "Records that the server will write the status again within this many microseconds."
  @spec put_due(Tiebeam.name(), non_neg_integer) :: true
  def put_due(cluster, within),
    do: :ets.insert(cluster, {:status_due, System.monotonic_time(:microsecond) + within})

  @doc "Returns how long that write has been overdue, in milliseconds."
  @spec overdue(Tiebeam.name()) :: non_neg_integer
  def overdue(cluster) do
    due = read(cluster, fn -> :ets.lookup_element(cluster, :status_due, 2) end)
    max(div(System.monotonic_time(:microsecond) - due, 1_000), 0)
  end

  @doc "Records a listed node whose name is of the other kind, short or long, if it is the first."
  @spec put_name_mismatch(Tiebeam.name(), node, problem :: String.t()) :: boolean
  def put_name_mismatch(cluster, node, problem),
    do: :ets.insert_new(cluster, {:name_mismatch, {node, problem}})

  @spec name_mismatch(Tiebeam.name()) :: {node, problem :: String.t()} | nil
  def name_mismatch(cluster), do: :ets.lookup(cluster, :name_mismatch)[:name_mismatch]

  @doc "Returns whether the latest core accepted traffic."
  @spec accepts_traffic?(Tiebeam.name()) :: boolean
  def accepts_traffic?(cluster),
    do: match?([{_, %{observation: %{accepts_traffic: true}}}], :ets.lookup(cluster, :observed))
end
