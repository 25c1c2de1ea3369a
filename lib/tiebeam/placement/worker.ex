defmodule Tiebeam.Placement.Worker do
  @moduledoc false
  # The `Tiebeam.Placement.Runner` callbacks for a singleton's child and for a pool worker. The
  # runner is also the slot's runner, and its owner is the `Tiebeam.Placement.Manager`.
  #
  # | to the manager | meaning |
  # |---|---|
  # | `{:listed, runner, {id, pid, type, modules}}` | the child's entry for `which_children` |
  # | `{:worker, runner, pid or nil, metadata}` | the child has started, with this group metadata |
  # | `{:retrying, runner, reason}` | the child has failed to start, and is tried again |
  # | `{:kept, runner, pid, metadata}` | the child serves again after a declined release |
  # | `{:casts_left, runner, casts}` | the child was stopped without a lease before it took these |
  # | `{:interrupted, runner}` | the child was stopped because it could not be suspended |

  @behaviour Tiebeam.Placement.Runner

  alias Tiebeam.{Descendants, Table}
  alias Tiebeam.Placement.{Gate, Lease, Runner}
  alias Tiebeam.Server.Reporter

  # OTP's default `:shutdown` for a worker, in milliseconds.
  @shutdown 5_000

  # The names of a hung predecessor are hidden shortly after it loses its claim. Until then, a
  # start is retried this many times, at this interval in milliseconds.
  @name_retries 20
  @name_interval 100

  # Retry delay for a pool worker that failed to start, in milliseconds. A resource that it needs,
  # such as a port, may still be held on its previous node.
  @retry_delay 1_000

  @enforce_keys [:cluster, :kind, :child]
  defstruct @enforce_keys ++ [:name, :release_timeout, :on_active, :on_passive, max_restarts: 0]

  @typedoc "The options of a `Tiebeam.Singleton` or a `Tiebeam.Pool`."
  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          kind: :singleton | :pool,
          name: Tiebeam.Registry.name() | nil,
          child: Tiebeam.Pool.child() | nil,
          release_timeout: non_neg_integer | nil,
          max_restarts: non_neg_integer,
          on_active: (term -> term) | nil,
          on_passive: (term -> term) | nil
        }

  @doc "Starts the runner of a slot, linked to the caller, and does not wait for the child."
  @spec start_link(t, slot :: non_neg_integer, token :: pos_integer | nil) :: pid
  def start_link(worker, slot, token), do: Runner.start_link(__MODULE__, {worker, slot, token})

  @doc "Returns whether a local process is a worker of this pool, or descends from one."
  @spec in_pool?(pid | term, Tiebeam.Pool.t()) :: boolean
  def in_pool?(pid, {cluster, name} = pool) do
    case is_pid(pid) and node(pid) == node() and Process.info(pid, :parent) do
      {:parent, parent} ->
        Descendants.dictionary_value(pid, __MODULE__) == {cluster, :pool, name} or
          in_pool?(parent, pool)

      _no_local_process ->
        false
    end
  end

  @impl true
  def start(runner, {worker, slot, token}) do
    Process.put(__MODULE__, {worker.cluster, worker.kind, worker.name})
    lease = Lease.new(worker.cluster, token)
    Lease.notify_on_loss(lease, {:release, :lost})
    context = %{on_passive: nil, token: token, metadata: %{}}
    runner = %{runner | context: context, work: {worker.cluster, {worker.kind, worker.name}}}
    await_lease(runner, lease, 0)
    if worker.on_active, do: worker.on_active.(token)
    runner = put_in(runner.context.on_passive, worker.on_passive)
    {pid, spec} = start_child(runner, worker, lease, 0)
    gate = pid && Gate.new(pid, lease)

    # Without a lease to check or a mailbox to observe, callers need no gate.
    metadata = if gate && (token || gate.observable?), do: %{gate: self()}, else: %{}
    claim = if token && worker.kind == :pool, do: %{slot: slot, token: token}, else: %{}
    metadata = Map.merge(metadata, claim)
    if pid, do: send(runner.owner, {:listed, self(), {spec[:id], pid, spec.type, spec.modules}})
    send(runner.owner, {:worker, self(), pid, metadata})

    %{
      put_in(runner.context.metadata, metadata)
      | pid: pid,
        gate: gate,
        spec: %{spec | shutdown: shutdown(worker, spec.shutdown)},
        release_timeout: release_timeout(worker, spec.shutdown),
        direct_casts?: worker.kind == :pool
    }
  end

  defp start_child(runner, worker, lease, retries) do
    spec = spec(runner, worker.child, Lease.token(lease))
    identity = {worker.cluster, worker.kind, worker.name}

    case Runner.start_child(identity, fn -> start_function(spec) end) do
      :ignore ->
        {nil, spec}

      {:error, reason} ->
        {max, delay} = retry_policy(worker, reason)
        if retries >= max, do: abort(runner, reason, {:shutdown, {:child_not_started, reason}})
        unless held_elsewhere?(reason), do: send(runner.owner, {:retrying, self(), reason})
        await_lease(runner, lease, delay)
        start_child(runner, worker, lease, retries + 1)

      started ->
        {elem(started, 1), spec}
    end
  end

  # Waits for `delay`, and until the lease is valid. The node may have stalled since the grant.
  defp await_lease(runner, lease, delay) do
    token = Lease.token(lease)

    unless delay == 0 and Lease.valid?(lease) do
      receive do
        release when elem(release, 0) == :release ->
          abort(%{runner | cause: {:release, elem(release, 1)}}, :shutdown, :shutdown)

        {:EXIT, owner, reason} when owner == runner.owner ->
          abort(runner, reason, reason)

        # The manager starts another runner with the new token.
        {:resume, new} when new != token ->
          abort(%{runner | cause: :lease_expired}, :shutdown, :shutdown)
      after
        max(delay, Lease.poll_interval()) -> await_lease(runner, lease, 0)
      end
    end
  end

  defp retry_policy(worker, reason) do
    if held_elsewhere?(reason),
      do: {@name_retries, @name_interval},
      else: {worker.max_restarts, @retry_delay}
  end

  defp held_elsewhere?(reason),
    do: match?({:already_started, pid} when node(pid) != node(), reason)

  defp start_function(%{start: {module, name, arguments}}), do: apply(module, name, arguments)

  defp spec(runner, nil, token),
    do: spec(runner, %{id: nil, start: {Function, :identity, [:ignore]}}, token)

  defp spec(runner, child, token) do
    spec = expand(child, token)
    shutdown = if spec[:type] == :supervisor, do: :infinity, else: @shutdown
    modules = for {module, _function, _arguments} <- [spec[:start]], do: module
    Map.merge(%{type: :worker, modules: modules, shutdown: shutdown}, spec)
  catch
    kind, reason ->
      reason = if kind == :exit, do: reason, else: {reason, __STACKTRACE__}
      abort(runner, reason, reason)
  end

  defp expand(child, token) when is_function(child, 1), do: expand(child.(token), token)
  defp expand(child, _token), do: Supervisor.child_spec(child, [])

  @spec abort(Runner.t(), reason :: term, exit :: term) :: no_return
  defp abort(runner, reason, exit) do
    exited(runner, reason)
    exit(exit)
  end

  # A singleton has no such option, so a short `:shutdown` stands for it.
  defp release_timeout(%{kind: :singleton}, shutdown) when shutdown < @shutdown, do: shutdown
  defp release_timeout(%{kind: :singleton}, :brutal_kill), do: @shutdown
  defp release_timeout(worker, _shutdown), do: worker.release_timeout

  # Any number is less than an atom.
  defp shutdown(%{kind: :singleton}, shutdown), do: shutdown
  defp shutdown(%{release_timeout: nil}, :brutal_kill), do: @shutdown
  defp shutdown(%{release_timeout: timeout}, shutdown), do: timeout || max(shutdown, @shutdown)

  @impl true
  def kept(runner, _failure) do
    send(runner.owner, {:decline, self()})
    send(runner.owner, {:kept, self(), runner.pid, runner.context.metadata})
    send(runner.owner, {:movable, self()})
  end

  @impl true
  def unanswered(%{work: {cluster, {kind, name}}}) do
    Reporter.log(
      Table.Config.reporter(cluster),
      :warning,
      "#{inspect(cluster)}: the #{kind} #{inspect(name)} stopped its process with unanswered " <>
        "calls, which fail"
    )
  end

  @impl true
  def exited(%{context: %{on_passive: on_passive, token: token}} = runner, reason) do
    with [_ | _] = casts <- runner.left_casts,
         do: send(runner.owner, {:casts_left, self(), casts})

    case runner.cause do
      :lease_expired -> send(runner.owner, {:interrupted, self()})
      # The manager calls it, because this process may be killed at any moment.
      {:release, :lost} when token != nil -> :ok
      {:release, reason} -> on_passive && on_passive.(reason)
      _exited -> on_passive && on_passive.({:exit, reason})
    end
  end
end
