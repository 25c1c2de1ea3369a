defmodule Tiebeam.Witness do
  @moduledoc """
  A store for one small record per cluster, which lets two voters fail over. See the
  [guide](witness.md).

      {Tiebeam,
       name: MyApp.Cluster,
       expect: 1..3,
       data_dir: "/var/lib/my_app",
       witness: {Tiebeam.Witness.Postgres, repo: MyApp.Repo}}

  `Tiebeam.Witness.Postgres` implements this behaviour. Another store needs an atomic, durable
  compare-and-swap, and a clock.

  ## Contract

  `c:swap/4` returns `:ok` only if the store has acknowledged the write, and it will survive any
  crash or failover that the cluster must tolerate. When in doubt, return an error: the node then
  swaps again. Success from a driver may not be enough. Postgres, for example, reports it with a
  mere warning if its wait for a synchronous standby is cancelled.

  `c:read/2` must reflect every acknowledged swap. It may also return a record that was not
  acknowledged, and that the store later forgets.

  Each call runs in a new process, which is killed after five seconds. A call that raises, exits
  or is killed counts as an error, and a swap may still take effect afterwards.

  ## Failures

  [The guide](witness.md#when-something-fails) lists the common failures. These are the rare ones:

  | failure | result |
  |---|---|
  | one of two nodes fails, and then the survivor, before the first node has rejoined | the first node lacks the survivor's writes, and waits. [Force a new Raft group](recovery.md#lost-quorum) on the first node, which restarts its work with higher tokens, or stop that node and let the record expire |
  | one of three nodes crashes | the other two continue, and can use the witness once the crashed node has lost its vote: after 10 s, or after `replace_after:` if it has a data directory |
  | all nodes stop gracefully, without data directories | a new node starts an empty group with higher tokens within seconds |

  ## Returning nodes and restored databases

  An old node that returns after a new group has started does no work. The old node joins the new
  group, unless it [holds keys](recovery.md#two-groups). If the new group has ended too, the old
  group continues once the new group's record expires.

  A restored dump of another cluster's database has that cluster's record. The work is suspended
  until the record expires, at most 110 s after the dump was taken. Singletons, rings and pools then
  restart with higher tokens. Different values of `cluster_id:` avoid this problem.

  ## Without a node name

  If production itself is one VM without a name, replace `expect:` with `voters: [:nonode@nohost]`.
  Every VM with that option competes for the record, scripts included.

  ## Alternatives

  Oban's database peer and an advisory lock need no Erlang distribution, and work down to the last
  node that reaches the database. An advisory lock suits work that happens on the connection that
  holds the lock, as in a migration.

  | | Oban's database peer | session advisory lock | witness |
  |---|---|---|---|
  | a node is killed | another leads at its next check after the 30 s lease | the lock is free once the connection closes | within 10 s |
  | a node is frozen or cut off | another leads after the same lease; the old leader finds out at its next check | held until Postgres drops the connection, which can take hours by default | within 10 s |
  | the old owner's work | is not stopped, and has no fencing token | is not stopped, and has no fencing token | is suspended, and its token is outdated |
  | the database is down | no leader | no lock | work continues for `witness_timeout:` |
  | behind a transaction pooler | works | does not work | works |
  """

  @typedoc "An implementation, alone or with the options for its `c:init/1`."
  @type t :: module | {module, keyword}

  @typedoc "The result of `c:init/1`."
  @type config :: term

  @typedoc """
  The witness as this node sees it, in `Tiebeam.health/1`.

  - `:state` - `:ok` if the record belongs to this node's Raft group, `:unavailable` if the latest
    call failed, and otherwise `:waiting`.
  - `:error` - why that call failed.
  - `:lease` - for how many milliseconds work can continue without the witness. `nil` while a group
    that started without a witness has not adopted it.
  - `:can_take_over` - whether this node is one of two voters, and could continue alone.
  """
  @type status :: %{
          state: :ok | :waiting | :unavailable,
          error: String.t() | nil,
          lease: non_neg_integer | nil,
          can_take_over: boolean
        }

  @doc """
  Validates the options when the cluster starts. Raises `ArgumentError` if they are invalid, and
  must not contact the store.
  """
  @callback init(options :: keyword) :: config

  @doc """
  Returns the record of the cluster with this identity, and its age: the milliseconds since its
  swap, by the store's clock.
  """
  @callback read(config, cluster :: String.t()) ::
              {:ok, record :: String.t(), age :: non_neg_integer} | :not_found | {:error, term}

  @doc """
  Stores `record` if the current record is `expected`, or if `expected` is `nil` and there is none.
  Returns `:ok` only once the store has acknowledged the swap as durable.
  """
  @callback swap(
              config,
              cluster :: String.t(),
              expected :: String.t() | nil,
              record :: String.t()
            ) ::
              :ok | :conflict | {:error, term}
end
