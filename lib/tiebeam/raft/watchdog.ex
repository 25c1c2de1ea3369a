defmodule Tiebeam.Raft.Watchdog do
  @moduledoc false
  # Ends the leases of local claims. The server only extends them, so their holders are notified
  # on time even if it has stalled or crashed. This process does nothing else, and waits for
  # nothing but its timer. `Tiebeam.Raft.Leases` has its state.
  #
  # The core's own notifications pass through it too, which keeps them in order. The server
  # receives `{:lease_expired, expiry}` for each expiry, and must pass that to the core.

  use GenServer

  alias Tiebeam.{Descendants, Native, Table}
  alias Tiebeam.Raft.Leases

  # Outside a release, modules load on first use, which waits for the code server and the disk.
  @stopping_modules [
    :sys,
    Descendants,
    Descendants.FencedCall,
    Descendants.PollTimer,
    Descendants.Scanner,
    Descendants.SharedServer,
    Descendants.Suspender,
    Descendants.Suspension,
    Tiebeam.Net.Forwarder,
    Tiebeam.OTP,
    Tiebeam.Registry.Strong.Guard,
    Tiebeam.Registry.Key,
    Tiebeam.Registry.Conflicts.SupervisedChild
  ]

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster), do: GenServer.start_link(__MODULE__, cluster, name: process(cluster))

  @spec process(Tiebeam.name()) :: atom
  def process(cluster), do: Module.concat(cluster, Watchdog)

  @doc "See `Tiebeam.Raft.Leases.update/3`."
  @spec update(Leases.t(), [Native.lease_update()], origin :: integer) :: :ok
  def update(leases, updates, origin), do: run(leases, :update, [updates, origin])

  @doc "See `Tiebeam.Raft.Leases.notify/2`."
  @spec notify(Leases.t(), Native.claim_report()) :: :ok
  def notify(leases, report),
    do: if(Leases.told?(leases, report), do: :ok, else: run(leases, :notify, [report]))

  @doc "See `Tiebeam.Raft.Leases.revoke/1`."
  @spec revoke(Leases.t()) :: :ok
  def revoke(leases), do: run(leases, :revoke, [])

  @doc "See `Tiebeam.Raft.Leases.retain/2`."
  @spec retain(Leases.t(), tokens :: MapSet.t()) :: expired? :: boolean
  def retain(leases, tokens), do: run(leases, :retain, [tokens])

  defp run(leases, function, arguments) do
    GenServer.call(leases.watchdog, {function, arguments}, :infinity)
  catch
    # It is restarting, or has stopped with the cluster. A successor reads the table first.
    :exit, _reason -> apply(Leases, function, [leases | arguments])
  end

  # `wakes_at` is when the earliest timer fires, by `Tiebeam.Native.now/0`.
  @impl true
  def init(cluster) do
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)
    :code.ensure_modules_loaded(@stopping_modules)
    {:ok, check(%{leases: Leases.new(cluster, self()), wakes_at: nil}, nil)}
  end

  @impl true
  def handle_call({function, arguments}, _from, state) do
    reply = apply(Leases, function, [state.leases | arguments])
    {:reply, reply, check(state, nil)}
  end

  @impl true
  def handle_info({:wake, at}, %{wakes_at: at} = state),
    do: {:noreply, check(%{state | wakes_at: nil}, nil)}

  def handle_info(_message, state), do: {:noreply, state}

  # Without the cluster, nothing would report a loss.
  @impl true
  def terminate(reason, state)
      when reason in [:shutdown, :killed] or elem(reason, 0) == :shutdown,
      do: Leases.revoke(state.leases)

  def terminate(_crash, _state), do: :ok

  defp check(%{leases: leases} = state, reported) do
    now = Native.now()

    case Leases.next_expiry(leases) do
      {at, token, expiry} when at <= now ->
        # The server hears first, because the holder may react with an attempt to renew.
        server = Process.whereis(Table.process(leases.cluster))
        if server && expiry != reported, do: send(server, {:lease_expired, expiry})
        Leases.expire(leases, token)
        check(state, expiry)

      # Any number is less than `nil`.
      {at, _token, _expiry} when at < state.wakes_at ->
        Process.send_after(self(), {:wake, at}, div(at - now + 999, 1000))
        %{state | wakes_at: at}

      _later_or_none ->
        state
    end
  end
end
