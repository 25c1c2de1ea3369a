defmodule Tiebeam.DynamicSupervisor.Partition.State do
  @moduledoc false
  # The state of a `Tiebeam.DynamicSupervisor.Partition`: the processes and callers that the core
  # knows only by id.

  alias Tiebeam.DynamicSupervisor.{Child, Config, Store}
  alias Tiebeam.DynamicSupervisor.Partition.Core

  @enforce_keys [:config, :manager, :store, :core]
  defstruct @enforce_keys ++
              [
                :store_task,
                :rejection,
                :suspended,
                :seen_writes,
                next_request: 0,
                forwards: %{}
              ] ++
              [detached?: false, shutting_down?: false, exited?: false, casts: %{}] ++
              [processes: %{}, runners: %{}, requests: %{}, results: %{}, failing: %{}]

  @typedoc "The `:type` and `:modules` of a child's specification."
  @type kind :: {:worker | :supervisor, [module] | :dynamic}

  @typedoc """
  A child's runner and, once it has started, its pid, its kind and the result of `Names.register/4`.
  `facts` are for the classification of its exit.
  """
  @type process :: %{
          runner: pid,
          pid: pid | nil,
          kind: kind | nil,
          registrar: :ok | pid | nil,
          hands_off?: boolean,
          drained?: boolean,
          facts: map
        }

  @type caller :: {GenServer.from(), Child.t() | nil, request :: tuple}

  @typedoc """
  - `rejection` - why the store last rejected a write.
  - `suspended` - the deadline for suspending the children, or `nil` while the lease is valid.
  - `requests` - the callers for each child, by request number.
  - `results` - the start function's result, while a child has callers.
  - `casts` - those that wait for a child's next process.
  - `forwards` - the tasks that pass requests to previous owners, by request number.
  - `failing` - how each failing child was last reported.
  - `seen_writes` - in a stop, the supervisor's number of writes at the previous timer.
  """
  @type t :: %__MODULE__{
          config: Config.t(),
          manager: pid,
          store: Store.t(),
          core: Core.t(),
          store_task: pid | nil,
          rejection: term,
          suspended: integer | nil,
          detached?: boolean,
          shutting_down?: boolean,
          exited?: boolean,
          next_request: non_neg_integer,
          processes: %{Core.id() => process},
          runners: %{pid => Core.id()},
          requests: %{Core.id() => %{non_neg_integer => caller}},
          forwards: %{non_neg_integer => pid},
          seen_writes: non_neg_integer | nil,
          results: %{Core.id() => tuple},
          casts: %{Core.id() => [Tiebeam.Placement.Gate.cast()]},
          failing: %{Core.id() => :failing | :unreadable}
        }
end
