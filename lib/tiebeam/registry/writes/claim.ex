defmodule Tiebeam.Registry.Writes.Claim do
  @moduledoc false
  # The registration fast path. If a name is free, the caller inserts it into the local table
  # itself and then notifies the server. Callers therefore block neither on the server nor on each
  # other, and the server handles many registrations per turn. `:ets.insert_new/2` arbitrates
  # between local callers. If another node registered the name in the meantime, the core treats
  # that as a conflict.
  #
  # 1. The caller increments the counter, inserts
  #    `{key, pid, metadata, {:claim, caller, on_conflict}}`, and sends
  #    `{:claim, counter, row, command}`.
  # 2. The server notifies the core, rewrites the row with its node as the last element, and
  #    decrements the counter.
  #
  # The caller falls back to calling the server if the name is taken, the process has exited, a
  # custom resolver is set, the scope has no table yet, or claims are closed because a limit is
  # near. The server defers requests for a name whose claim is still in flight, so every order of
  # events would also be possible without claims.
  #
  # The row includes `on_conflict` because a crashed server loses its mailbox, and its successor
  # only has the table.
  #
  # A caller that is killed between the insert and the send leaves an orphaned row. This is
  # detected because the counter stays too high.

  import Tiebeam.Registry.Writes.Request, only: :macros

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Registry.Scopes
  alias Tiebeam.Registry.Writes.{Backpressure, Request}

  # Maximum number of in-flight claims. Further callers wait for the server. This limits a server
  # turn to about two milliseconds.
  @max_claims 512

  # Minimum free capacity, in entries: enough for all in-flight claims and for the other
  # registrations in one server turn.
  @min_capacity @max_claims + 64

  # Delay before the server checks again for a claim whose caller is between the insert and the
  # send, in milliseconds.
  @retry_delay 1

  # `counter` counts in-flight claims. `capacity` is a lower bound on the free capacity, in
  # entries. `taken` counts this turn's claims, and `seen` the claims since the last check for
  # orphans. `stuck` is the counter at that check, if no claim had arrived.
  @enforce_keys [:cluster, :counter]
  defstruct @enforce_keys ++ [open: false, capacity: 0, taken: 0, seen: 0, stuck: 0]

  @doc """
  Claims a free name for a process. Returns `:ask` if the caller must call the server. Given an
  instance of the cluster, raises instead of claiming the name in another.
  """
  @spec try_register(Tiebeam.name(), Request.t(), Table.instance() | nil) :: :ok | :ask
  def try_register(
        cluster,
        request(
          command: {:register, scope, name, pid, meta_bytes, on_conflict, false},
          entry: row
        ),
        instance
      ) do
    with {process, counter, true} <- gate(cluster),
         table when table != nil <- table(cluster, scope, instance),
         true <- pid == self() or Process.alive?(pid),
         true <- reserve(counter),
         true <- insert(table, counter, row, on_conflict),
         server when is_pid(server) <- Process.whereis(process) do
      Table.ensure_instance!(cluster, instance)
      command = {:claim, scope, name, Codec.encode(pid), meta_bytes, on_conflict}
      send(server, {:claim, counter, row, command})
      :ok
    else
      # If the server crashed, its successor finds the row in the table.
      _ -> :ask
    end
  end

  def try_register(_cluster, _request, _instance), do: :ask

  defp table(cluster, scope, nil), do: Scopes.table(cluster, scope)

  defp table(cluster, scope, instance) do
    table = with ^cluster <- Scopes.table(cluster, scope), do: :ets.whereis(cluster)
    Table.ensure_instance!(cluster, instance)
    table
  end

  @doc """
  Waits until the server has counted the caller's claims. Blocks only while claims are in flight.
  """
  @spec sync(Tiebeam.name()) :: :ok
  def sync(cluster) do
    {_process, counter, _open} = gate(cluster)
    if :atomics.get(counter, 1) != 0, do: Backpressure.call(cluster, :settle), else: :ok
  end

  defp reserve(counter), do: :atomics.add_get(counter, 1, 1) <= @max_claims or release(counter)

  defp insert(table, counter, {key, pid, meta, _node}, on_conflict),
    do:
      :ets.insert_new(table, {key, pid, meta, {:claim, self(), on_conflict}}) or release(counter)

  defp release(counter) do
    :atomics.sub(counter, 1, 1)
    false
  end

  # ---- server side

  @doc "Returns the conflict policy of a claimed name, in the form used by requests."
  @spec conflict_policy(row :: tuple, command :: tuple) :: Request.conflict_policy() | nil
  def conflict_policy(
        row,
        {:claim, _scope, _name, _pid_bytes, _meta_bytes, on_conflict}
      ),
      do: Request.conflict_policy(row, on_conflict, nil)

  @spec new(cluster :: atom) :: struct
  def new(cluster) do
    {_process, counter, _open} = gate(cluster)
    close(%__MODULE__{cluster: cluster, counter: counter, open: true})
  end

  @doc "Discards queued claim messages. A new core recovers these claims from the table."
  def flush(%{counter: counter} = claims) do
    receive do
      {:claim, ^counter, _row, _command} ->
        :atomics.sub(counter, 1, 1)
        flush(claims)
    after
      0 -> claims
    end
  end

  @doc """
  Returns `{:claimed_by, caller}` if the name's row is in the table, but the server has not been
  notified yet.
  """
  def in_flight(%{counter: counter} = claims, key) do
    if :atomics.get(counter, 1) != 0 do
      case Scopes.lookup(claims.cluster, key) do
        [{_key, _pid, _meta, {:claim, caller, _on_conflict}}] -> {:claimed_by, caller}
        _ -> nil
      end
    end
  end

  @doc """
  Defers a request for a name that is being claimed. If the claiming caller is already dead, its
  message must arrive before the retry. If it does not, the caller was killed before sending it,
  and the row is deleted.
  """
  def defer(claims, request, caller) do
    deferred = {:deferred, claims.counter, not Process.alive?(caller), request}
    :erlang.send_after(@retry_delay, self(), deferred)
    :ok
  end

  @doc "Deletes a claim whose caller was killed before it notified the server."
  def drop(claims, key) do
    with [{_key, _pid, _meta, {:claim, _caller, _on_conflict}}] <-
           Scopes.lookup(claims.cluster, key) do
      Scopes.delete(claims.cluster, key)
      :atomics.sub(claims.counter, 1, 1)
    end

    :ok
  end

  @doc "Deletes the row of a claim that the core rejected, unless it has been replaced."
  def refuse(claims, {key, pid, meta, _node}) do
    case Scopes.lookup(claims.cluster, key) do
      [{_key, ^pid, ^meta, {:claim, _caller, _on_conflict}}] ->
        Scopes.delete(claims.cluster, key)

      _ ->
        true
    end
  end

  @doc """
  Finishes a turn with `requests` requests for new entries, and opens or closes the table to
  claims.
  """
  def finish_turn(claims, core, requests) do
    if claims.taken > 0, do: count_off(claims.counter, claims.taken)

    claims = %{
      claims
      | taken: 0,
        seen: claims.seen + claims.taken,
        capacity: claims.capacity - requests
    }

    if claims.capacity < @min_capacity, do: update_capacity(claims, core), else: claims
  end

  # The counter is too low if a sweep has written off the claim of a suspended caller.
  defp count_off(counter, taken) do
    remaining = :atomics.sub_get(counter, 1, taken)
    if remaining < 0, do: :atomics.sub(counter, 1, remaining)
  end

  @doc "Called periodically to measure the free capacity and to sweep orphaned claims."
  def refresh(claims, core) do
    stuck = if claims.seen + claims.taken == 0, do: sweep(claims), else: 0
    update_capacity(%{claims | seen: 0, stuck: stuck}, core)
  end

  defp update_capacity(claims, core) do
    claims = %{claims | capacity: Native.room(core)}

    cond do
      claims.capacity < @min_capacity -> close(claims)
      claims.open -> claims
      true -> set_open(claims, true)
    end
  end

  def close(%{open: false} = claims), do: claims
  def close(claims), do: set_open(claims, false)

  defp set_open(claims, open) do
    :ets.update_element(claims.cluster, :process, {4, open})
    %{claims | open: open}
  end

  # Deletes orphaned claims in one table scan, and returns the remaining count. Runs when no claim
  # has arrived recently. A count is only written off if the previous sweep saw it too: a counter
  # that is too low would hide claims from `sync/1` and `in_flight/2`.
  defp sweep(%{cluster: cluster, counter: counter, stuck: stuck}) do
    pending = :atomics.get(counter, 1)

    if pending > 0 do
      for {key, _pid, _meta, {:claim, caller, _on_conflict}} <-
            Scopes.select_all(cluster, [{{{:_, :_}, :_, :_, {:claim, :_, :_}}, [], [:"$_"]}]),
          not Process.alive?(caller),
          do: Scopes.delete(cluster, key)
    end

    orphaned = min(pending, stuck)
    :atomics.sub(counter, 1, orphaned)
    pending - orphaned
  end

  @doc "Returns the server's name, the counter of pending claims, and whether callers may claim."
  @spec gate(Tiebeam.name()) :: {atom, :atomics.atomics_ref(), boolean}
  def gate(cluster) do
    [{:process, process, counter, open}] =
      Table.read(cluster, fn -> :ets.lookup(cluster, :process) end)

    {process, counter, open}
  end
end
