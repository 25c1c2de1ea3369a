defmodule Tiebeam.Ring.Partition do
  @moduledoc false
  # Runs the `Tiebeam.Ring` callbacks of one partition on its owner. This is the slot's runner
  # (see `Tiebeam.Placement.Manager`), and the manager forwards calls to it.

  use GenServer

  alias Tiebeam.Native
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.{Lease, Manager}
  alias Tiebeam.Placement.Manager.Backlog
  alias Tiebeam.Registry.Name

  # In milliseconds. The manager never blocks on user code.
  @ack_timeout 1_000

  @enforce_keys [:manager, :module, :partition, :count, :lease, :state]
  defstruct @enforce_keys

  @doc "Starts the process, linked to the caller, and does not wait for `on_own`."
  @spec start_link(module, argument :: term, Tiebeam.Ring.partition(), pos_integer, Lease.t()) ::
          pid
  def start_link(module, argument, partition, count, lease) do
    runner = %__MODULE__{
      manager: self(),
      module: module,
      partition: partition,
      count: count,
      lease: lease,
      state: argument
    }

    # The manager must not wait for the run queue.
    {:ok, pid} = GenServer.start_link(__MODULE__, runner, spawn_opt: [priority: :high])
    pid
  end

  @doc "Returns whether the caller is the process of this partition under this manager."
  @spec current?(manager :: pid, Tiebeam.Ring.partition()) :: boolean
  def current?(manager, partition), do: match?({^manager, ^partition}, Process.get(__MODULE__))

  @impl true
  def init(runner) do
    Process.put(__MODULE__, {runner.manager, runner.partition})
    # All requests of the partition wait for its calls, so any of those may be part of a deadlock.
    Forwarder.mark_calls(:cast_waits)
    {:ok, runner, {:continue, :own}}
  end

  @impl true
  def handle_continue(:own, runner) do
    Process.flag(:priority, :normal)
    if await_lease(runner), do: own(runner), else: {:stop, :shutdown, runner}
  end

  defp own(runner) do
    case runner.module.on_own(runner.partition, Lease.token(runner.lease), runner.state) do
      {:ok, state} ->
        send(runner.manager, {:started, self()})
        {:noreply, %{runner | state: state}}

      other ->
        {:stop, {:bad_return_value, other}, runner}
    end
  end

  @impl true
  def handle_call({:ring_call, partition, key, _request} = call, from, runner) do
    cond do
      Backlog.skipped?() ->
        {:reply, {:error, {:not_owner, nil}}, runner}

      not own_key?(runner, key) ->
        text = "key #{inspect(key)} does not belong to partition #{partition} of #{runner.count}"
        {:reply, {:error, {:bad_request, text}}, runner}

      await_lease(runner) ->
        serve(call, from, runner)

      true ->
        GenServer.reply(from, {:error, {:not_owner, nil}})
        release(runner, :lost)
    end
  end

  # A caller may have hashed the key with another partition count. A Rust node can also cast a key
  # that is too long to be hashed here.
  defp own_key?(runner, key) do
    case Name.encode(key) do
      {:ok, bytes} -> Native.partition(bytes, runner.count) == runner.partition
      {:error, _reason} -> true
    end
  end

  defp serve(call, from, runner) do
    {reply, runner} = run_handler(call, from, runner)

    if await_lease(runner) do
      {:reply, reply, runner}
    else
      GenServer.reply(from, {:error, {:failed, "the partition was lost during the call"}})
      release(runner, :lost)
    end
  end

  defp run_handler({:ring_call, partition, key, request}, from, runner) do
    case runner.module.handle_call(partition, key, request, runner.state) do
      {:reply, reply, state} ->
        {reply, %{runner | state: state}}

      other ->
        fail(:error, {:bad_return_value, other}, [], from)
    end
  catch
    kind, reason -> fail(kind, reason, __STACKTRACE__, from)
  end

  defp fail(kind, reason, stacktrace, from) do
    GenServer.reply(from, {:error, {:failed, Exception.format_banner(kind, reason, stacktrace)}})
    :erlang.raise(kind, reason, stacktrace)
  end

  @impl true
  def handle_cast({Backlog, _table, _id, _cell} = ticket, runner) do
    if await_lease(runner),
      do: {:noreply, Backlog.run(ticket, runner, &run_cast(runner, &1, &2, &3))},
      else: release(runner, :lost)
  end

  defp run_cast(runner, partition, key, request) do
    if own_key?(runner, key) do
      {:noreply, state} = runner.module.handle_cast(partition, key, request, runner.state)
      %{runner | state: state}
    else
      send(runner.manager, {:notice, :misrouted_cast, partition})
      runner
    end
  end

  @impl true
  def handle_info({:release, reason}, runner), do: release(runner, reason)

  def handle_info(message, runner) do
    if await_lease(runner) do
      {:noreply, state} = runner.module.handle_info(runner.partition, message, runner.state)
      {:noreply, %{runner | state: state}}
    else
      release(runner, :lost)
    end
  end

  @impl true
  def code_change(version, %{module: module} = runner, extra) do
    if function_exported?(module, :code_change, 3) do
      with {:ok, state} <- module.code_change(version, runner.state, extra),
           do: {:ok, %{runner | state: state}}
    else
      {:ok, runner}
    end
  end

  defp release(runner, reason) do
    runner.module.on_release(runner.partition, reason, runner.state)
    # The exit also stops the processes that the handler linked to this one.
    {:stop, :shutdown, runner}
  end

  # Waits until the lease is valid. Returns `false` if the claim is lost instead.
  defp await_lease(%{manager: manager} = runner) do
    with false <- Lease.valid?(runner.lease) do
      receive do
        {:release, :lost} -> false
        {:EXIT, ^manager, _reason} -> false
      after
        Lease.poll_interval() -> await_lease(runner)
      end
    end
  end

  # Rejects the queued calls, none of which has started. The manager forwards no more, and the
  # callers look up the owner again.
  @impl true
  def terminate(:shutdown, _runner), do: Manager.Requests.refuse_queued()

  def terminate(_reason, runner) do
    send(runner.manager, {:failing, self()})

    receive do
      {:failing, :ack} -> :ok
    after
      @ack_timeout -> :ok
    end

    Manager.Requests.refuse_queued()
  end
end
