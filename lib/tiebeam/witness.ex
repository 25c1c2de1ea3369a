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
