defmodule Tiebeam.DynamicSupervisor.Entry do
  @moduledoc false
  # A partition's state for one child.

  alias Tiebeam.DynamicSupervisor.{Child, Store}

  @enforce_keys [:child]
  defstruct @enforce_keys ++
              [:runner, :process, :started_at, :history, :state, :caller, :exit, :stop, :timer] ++
              [status: :queued, stored?: true, state_stored?: true, locked?: false, age: 0] ++
              [waiting: [], logged: []]

  @typedoc """
  - `process` - the pid and its registry metadata, once the child has started.
  - `state` - handed-off state that the child has not started with yet.
  - `age` - total uptime of earlier processes with this state, in milliseconds.
  - `caller` - the caller that awaits the first start or the termination, and its reply once
    known.
  - `locked?` - whether the store is creating or deleting the child. Meanwhile the runner's exit
    reason is kept in `exit`.
  - `stop` - why the partition is stopping the process.
  - `waiting` - requests deferred until a start, write or stop completes, newest first.
  - `logged` - the kinds of warnings logged since the child was last healthy.
  """
  @type t :: %__MODULE__{
          child: Child.t(),
          status: :queued | :starting | :running | :stopping | :backoff,
          runner: pid | nil,
          process: {pid, metadata :: term} | nil,
          started_at: non_neg_integer | nil,
          history: Tiebeam.Native.child_history() | nil,
          state: Store.state() | nil,
          age: non_neg_integer,
          stored?: boolean,
          state_stored?: boolean,
          caller: {GenServer.from(), reply :: term} | nil,
          locked?: boolean,
          exit: {:exit, term} | nil,
          stop: :release | :remove | :replace | nil,
          timer: reference | nil,
          waiting: [{GenServer.from(), request :: term}],
          logged: [atom]
        }

  @doc "Returns how long the current process has run, in milliseconds."
  @spec uptime(t, now :: non_neg_integer) :: non_neg_integer
  def uptime(%{started_at: nil}, _now), do: 0
  def uptime(%{started_at: started_at}, now), do: now - started_at

  @doc "Returns how long this node's copy has run, or `nil` if there is none."
  @spec age(t, now :: non_neg_integer) :: non_neg_integer | nil
  def age(%{state: {_arguments, age}}, _now), do: age || 0
  def age(%{runner: nil}, _now), do: nil
  def age(entry, now), do: entry.age + uptime(entry, now)
end
