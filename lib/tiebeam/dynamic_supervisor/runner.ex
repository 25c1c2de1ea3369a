defmodule Tiebeam.DynamicSupervisor.Runner do
  @moduledoc false
  # The `Tiebeam.Placement.Runner` callbacks for a supervised child. The owner is its partition.
  #
  # | to the partition | meaning |
  # |---|---|
  # | `{:started, runner, result, hands_off?}` | the start function's result |
  # | `{:failed, runner, exit, reason}` | there is no child, for a cause that only the runner knows |

  @behaviour Tiebeam.Placement.Runner

  alias Tiebeam.{Descendants, Native, OTP}
  alias Tiebeam.DynamicSupervisor.{Capacity, Child, Config, Handoff, Names, Store}
  alias Tiebeam.Placement.{Gate, Lease, Runner}

  @type start :: {spec :: binary, state :: binary | nil, await_ready? :: boolean}

  @doc "Starts the runner, linked to the caller, without waiting for it."
  @spec start_link(Config.t(), Store.t(), Store.id(), start) :: pid
  def start_link(config, store, id, start),
    do: Runner.start_link(__MODULE__, {config, store, id, start})

  @doc "Returns the runner that a local process descends from and its lease, or `nil`."
  @spec find(term) :: {pid, Lease.t() | nil} | nil
  def find(pid) when is_pid(pid) and node(pid) == node() do
    with [dictionary: dictionary, parent: parent] <- Process.info(pid, [:dictionary, :parent]) do
      case List.keyfind(dictionary, __MODULE__, 0) do
        {_key, lease} -> {pid, lease}
        nil -> find(parent)
      end
    end
  end

  def find(_other), do: nil

  @impl true
  def start(runner, {config, %{lease: lease} = store, id, {spec, state, await_ready?}}) do
    OTP.pose_as_supervisor(__MODULE__)
    Process.put(__MODULE__, lease)
    child = spec |> Child.decode() |> Child.prepend_arguments(config.extra_arguments)
    handoff = state && config.extra_arguments ++ :erlang.binary_to_term(state)

    with :ok <- Capacity.check(config, store.partition_id, id),
         :ok <- prepare_start(config, lease, child.id),
         result when elem(result, 0) == :ok <-
           Runner.start_child(fn -> Child.start(child, handoff) end),
         %{server: pid} = gate = Gate.new(elem(result, 1), lease),
         :ok <- if(await_ready?, do: await_ready(pid), else: :ok) do
      module = Handoff.module(child)
      limits = Native.child_limits(config.release_timeout)
      send(runner.owner, {:started, self(), result, module != nil})
      read_state = module && {Handoff, :read, [pid, module, limits.max_state_bytes]}
      timeouts = {limits.replies, limits.states}
      %{runner | pid: pid, gate: gate, spec: child, timeouts: timeouts, read_state: read_state}
    else
      failure ->
        {exit, reason} = Child.start_failure(child, failure)
        send(runner.owner, {:failed, self(), exit, reason})
        exit(:shutdown)
    end
  end

  defp prepare_start(config, lease, id) do
    cond do
      # The node may have stalled since the partition decided on this start.
      not Lease.valid?(lease) -> {:interrupted, :no_quorum}
      config.promise == :eventual and Names.taken?(config, id) -> {:runs_elsewhere, nil}
      # A process may have outlived its parent.
      true -> Descendants.kill_and_wait(Names.whereis(config, id))
    end
  end

  # A child has started with its state only when `handle_continue/2` has returned, too.
  defp await_ready(pid) do
    OTP.sync(pid)
    :ok
  catch
    :exit, _reason ->
      reason = Runner.await_exit(pid)

      case Child.classify(reason) do
        :crashed -> {:error, reason}
        exit -> {exit, reason}
      end
  end

  @impl true
  def exited(%{cause: :lease_expired} = runner, _reason),
    do: send(runner.owner, {:failed, self(), :interrupted, :lease_expired})

  def exited(runner, reason) do
    if Child.classify(reason) == :crashed and not Child.code_available?(runner.spec),
      do: send(runner.owner, {:failed, self(), :missing_code, reason})
  end
end
