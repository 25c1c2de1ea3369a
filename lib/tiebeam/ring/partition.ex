defmodule Tiebeam.Ring.Partition do
  @moduledoc false
  # Runs the `Tiebeam.Ring` callbacks of one partition on its owner. This is the slot's runner
  # (see `Tiebeam.Placement.Manager`), and the manager forwards calls to it.

  use GenServer

  alias Tiebeam.Placement.Lease

  # Timeout for the manager's acknowledgement, in milliseconds. The manager never blocks on user
  # code.
  @noted 1_000

  @enforce_keys [:manager, :module, :partition, :lease, :state]
  defstruct @enforce_keys

  @doc "Starts the process, linked to the caller, and does not wait for `on_own`."
  @spec start_link(module, argument :: term, Tiebeam.Ring.partition(), Lease.t()) ::
          pid
  def start_link(module, argument, partition, lease) do
    own = %__MODULE__{
      manager: self(),
      module: module,
      partition: partition,
      lease: lease,
      state: argument
    }

    {:ok, pid} = GenServer.start_link(__MODULE__, own)
    pid
  end

  @impl true
  def init(own), do: {:ok, own, {:continue, :own}}

  @impl true
  def handle_continue(:own, own) do
    case own.module.on_own(own.partition, Lease.token(own.lease), own.state) do
      {:ok, state} ->
        send(own.manager, {:started, self()})
        {:noreply, %{own | state: state}}

      other ->
        {:stop, {:bad_return_value, other}, own}
    end
  end

  @impl true
  def handle_call({:ring_call, _partition, _key, _request} = call, from, own) do
    if await_lease(own) do
      serve(call, from, own)
    else
      GenServer.reply(from, {:error, {:not_owner, nil}})
      release(own, :lost)
    end
  end

  defp serve(call, from, own) do
    {reply, own} = run_handler(call, from, own)

    if await_lease(own) do
      {:reply, reply, own}
    else
      GenServer.reply(from, {:error, {:failed, "the partition was lost during the call"}})
      release(own, :lost)
    end
  end

  defp run_handler({:ring_call, partition, key, request}, from, own) do
    case own.module.handle_call(partition, key, request, own.state) do
      {:reply, reply, state} ->
        {reply, %{own | state: state}}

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
  def handle_cast({:ring_cast, partition, key, request}, own) do
    if await_lease(own) do
      {:noreply, state} = own.module.handle_cast(partition, key, request, own.state)
      {:noreply, %{own | state: state}}
    else
      release(own, :lost)
    end
  end

  @impl true
  def handle_info({:release, reason}, own), do: release(own, reason)

  def handle_info(message, own) do
    {:noreply, state} = own.module.handle_info(own.partition, message, own.state)
    {:noreply, %{own | state: state}}
  end

  defp release(own, reason) do
    own.module.on_release(own.partition, reason, own.state)
    # The exit also stops the processes that the handler linked to this one.
    {:stop, :shutdown, own}
  end

  # Waits until the lease is valid. Returns `false` if the claim is lost instead.
  defp await_lease(%{manager: manager} = own) do
    with false <- Lease.valid?(own.lease) do
      receive do
        {:release, :lost} -> false
        {:EXIT, ^manager, _reason} -> false
      after
        Lease.poll_interval() -> await_lease(own)
      end
    end
  end

  # Rejects the queued calls, none of which has started. The manager forwards no more, and the
  # callers look up the owner again.
  @impl true
  def terminate(:shutdown, _own), do: refuse_all()

  def terminate(_reason, own) do
    send(own.manager, {:failing, self()})

    receive do
      {:failing, :noted} -> :ok
    after
      @noted -> :ok
    end

    refuse_all()
  end

  defp refuse_all do
    receive do
      {:"$gen_call", from, {:ring_call, _partition, _key, _request}} ->
        GenServer.reply(from, {:error, {:not_owner, nil}})
        refuse_all()
    after
      0 -> :ok
    end
  end
end
