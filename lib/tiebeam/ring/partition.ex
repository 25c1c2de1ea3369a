defmodule Tiebeam.Ring.Partition do
  @moduledoc false
  # Runs the `Tiebeam.Ring` callbacks of one partition on its owner. This is the slot's runner
  # (see `Tiebeam.Placement.Manager`), and the manager forwards calls to it.

  use GenServer

  alias Tiebeam.Server.Calls

  # Timeout for the manager's acknowledgement, in milliseconds. The manager never blocks on user
  # code.
  @noted 1_000

  @enforce_keys [:manager, :module, :partition, :token, :state]
  defstruct @enforce_keys

  @doc "Starts the process, linked to the caller, and does not wait for `on_own`."
  @spec start_link(module, argument :: term, Tiebeam.Ring.partition(), Tiebeam.Leader.token()) ::
          pid
  def start_link(module, argument, partition, token) do
    own = %__MODULE__{
      manager: self(),
      module: module,
      partition: partition,
      token: token,
      state: argument
    }

    {:ok, pid} = GenServer.start_link(__MODULE__, own)
    pid
  end

  @impl true
  def init(own), do: {:ok, own, {:continue, :own}}

  @impl true
  def handle_continue(:own, own) do
    case own.module.on_own(own.partition, own.token, own.state) do
      {:ok, state} ->
        send(own.manager, {:started, self()})
        {:noreply, %{own | state: state}}

      other ->
        {:stop, {:bad_return_value, other}, own}
    end
  end

  @impl true
  def handle_call({:ring_call, partition, key, request}, from, own) do
    case own.module.handle_call(partition, key, request, own.state) do
      {:reply, reply, state} ->
        # A busy connection must not block other callers.
        Calls.send_reply(from, reply)
        {:noreply, %{own | state: state}}

      other ->
        fail(:error, {:bad_return_value, other}, [], from)
    end
  catch
    # The caller monitors the manager, not this process, so it needs an explicit reply.
    kind, reason -> fail(kind, reason, __STACKTRACE__, from)
  end

  defp fail(kind, reason, stacktrace, from) do
    Calls.send_reply(from, {:error, {:failed, Exception.format_banner(kind, reason, stacktrace)}})
    :erlang.raise(kind, reason, stacktrace)
  end

  @impl true
  def handle_cast({:ring_cast, partition, key, request}, own) do
    {:noreply, state} = own.module.handle_cast(partition, key, request, own.state)
    {:noreply, %{own | state: state}}
  end

  @impl true
  def handle_info({:release, reason}, own) do
    own.module.on_release(own.partition, reason, own.state)
    # The exit also stops the processes that the handler linked to this one.
    {:stop, :shutdown, own}
  end

  def handle_info(message, own) do
    {:noreply, state} = own.module.handle_info(own.partition, message, own.state)
    {:noreply, %{own | state: state}}
  end

  # Rejects the queued calls, none of which has started. The manager forwards no more, and the
  # callers look up the owner again.
  @impl true
  def terminate(:shutdown, _own), do: :ok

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
        Calls.send_reply(from, {:error, {:not_owner, nil}})
        refuse_all()
    after
      0 -> :ok
    end
  end
end
