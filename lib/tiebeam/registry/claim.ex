defmodule Tiebeam.Registry.Claim do
  @moduledoc false
  # A process that registers a name takes it in this node's table itself, if the table shows that the name is free, and then tells the
  # server. So callers wait neither for the server nor for each other, and the server handles many registrations in a turn.
  # `:ets.insert_new/2` decides between callers of this node. If another node has registered the name meanwhile, the core handles that as
  # a conflict.
  #
  # caller: counts its claim, inserts `{key, pid, metadata, {:claim, caller, on_conflict}}`, sends `{:claim, counter, row, command}`
  # server: tells the core, writes the row with its own node as the last element, and subtracts the claim from the counter
  #
  # The caller asks the server instead if the name is not free, if the process has ended, if the user resolves conflicts, or if the table
  # is closed to claims because a limit is near. The server postpones requests about a name whose claim has not arrived yet. So every
  # order of events is one that would be possible without claims.
  #
  # The row has `on_conflict` because a server that crashes loses its mailbox, and the next one has only the table.
  #
  # A caller that is killed between its two steps leaves a row that nobody was told of. The counter, which stays too high, reveals it.

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Registry.Request

  # The number of claims at a time. Further callers wait for the server. This limits a turn of the server to about two milliseconds.
  @max_claims 512

  # The room for entries that must be left: for all claims under way, and for other registrations in a turn of the server.
  @least_room @max_claims + 64

  # The pause before the server checks again whether a claim has arrived, in milliseconds: the caller is between its two steps.
  @pause 1

  # `counter` counts claims under way. `room` is the number of further entries for which there is certainly room. `taken` counts the
  # claims of this turn, and `seen` the claims since the last search for lost ones.
  @enforce_keys [:cluster, :counter]
  defstruct @enforce_keys ++ [open: false, room: 0, taken: 0, seen: 0]

  @doc "Takes a free name for a process. Returns `:ask` if the server must be asked."
  @spec take(Tiebeam.name(), request :: tuple) :: :ok | :ask
  def take(
        cluster,
        {:registry, {:register, scope, name, pid, meta_bytes, on_conflict, false}, pid, _choice,
         row}
      ) do
    with {process, counter, true} <- gate(cluster),
         true <- Process.alive?(pid),
         true <- enter(counter),
         true <- insert(cluster, counter, row, on_conflict),
         server when is_pid(server) <- Process.whereis(process) do
      command = {:claim, scope, name, Codec.encode(pid), meta_bytes, on_conflict}
      send(server, {:claim, counter, row, command})
      :ok
    else
      # If the server crashed, the row is in the table, and the next server finds it.
      _ -> :ask
    end
  end

  def take(_cluster, _request), do: :ask

  @doc "Returns when the server has counted the caller's claims. Waits only while claims are under way."
  @spec settle(Tiebeam.name()) :: :ok
  def settle(cluster) do
    {process, counter, _open} = gate(cluster)
    if :atomics.get(counter, 1) != 0, do: GenServer.call(process, :settle), else: :ok
  end

  defp enter(counter), do: :atomics.add_get(counter, 1, 1) <= @max_claims or leave(counter)

  defp insert(cluster, counter, {key, pid, meta, _node}, on_conflict),
    do:
      :ets.insert_new(cluster, {key, pid, meta, {:claim, self(), on_conflict}}) or leave(counter)

  defp leave(counter) do
    :atomics.sub(counter, 1, 1)
    false
  end

  # ---- the server's part

  @doc "Returns the choice about conflicts for a claimed name, as it is in a request."
  @spec choice(row :: tuple, command :: tuple) :: Request.choice() | nil
  def choice(
        {{scope, name}, _pid, _meta, _node},
        {:claim, _scope, _name, _pid_bytes, _meta_bytes, on_conflict}
      ),
      do: Request.choice(scope, name, on_conflict, nil)

  @spec new(cluster :: atom) :: struct
  def new(cluster) do
    {_process, counter, _open} = gate(cluster)
    close(%__MODULE__{cluster: cluster, counter: counter, open: true})
  end

  @doc "Drops the messages of claims that a new core learns from the rows in the table."
  def flush(%{counter: counter} = claims) do
    receive do
      {:claim, ^counter, _row, _command} ->
        :atomics.sub(counter, 1, 1)
        flush(claims)
    after
      0 -> claims
    end
  end

  @doc "Returns `{:claimed_by, caller}` if the row of a name is in the table, but the server has not been told of it yet."
  def under_way(%{counter: counter} = claims, key) do
    if :atomics.get(counter, 1) != 0 do
      case :ets.lookup(claims.cluster, key) do
        [{_key, _pid, _meta, {:claim, caller, _on_conflict}}] -> {:claimed_by, caller}
        _ -> nil
      end
    end
  end

  @doc """
  Postpones a request about a name that is being claimed. If the caller is dead at the second attempt, its message would have arrived by
  now: the caller was killed before it sent the message, and the row is deleted.
  """
  def put_off(claims, request, caller) do
    again = {:put_off, claims.counter, not Process.alive?(caller), request}
    :erlang.send_after(@pause, self(), again)
    :ok
  end

  @doc "Deletes a claim whose caller was killed before it told the server."
  def drop(claims, key) do
    with [{_key, _pid, _meta, {:claim, _caller, _on_conflict}} = row] <-
           :ets.lookup(claims.cluster, key) do
      :ets.delete_object(claims.cluster, row)
      :atomics.sub(claims.counter, 1, 1)
    end

    :ok
  end

  @doc "Deletes the row of a claim that the core refused, unless another row has replaced it."
  def refuse(claims, {key, pid, meta, _node}) do
    case :ets.lookup(claims.cluster, key) do
      [{_key, ^pid, ^meta, {:claim, _caller, _on_conflict}} = row] ->
        :ets.delete_object(claims.cluster, row)

      _ ->
        true
    end
  end

  @doc "Ends a turn that had `requests` requests for new entries: opens or closes the table to claims."
  def turn_ended(claims, core, requests) do
    if claims.taken > 0, do: :atomics.sub(claims.counter, 1, claims.taken)
    claims = %{claims | taken: 0, seen: claims.seen + claims.taken, room: claims.room - requests}
    if claims.room < @least_room, do: measure(claims, core), else: claims
  end

  @doc "Called at intervals: measures the room for entries, and finds claims of callers that were killed between their two steps."
  def refresh(claims, core) do
    if claims.seen == 0, do: sweep(claims)
    measure(%{claims | seen: 0}, core)
  end

  defp measure(claims, core) do
    claims = %{claims | room: Native.room(core)}

    cond do
      claims.room < @least_room -> close(claims)
      claims.open -> claims
      true -> set(claims, true)
    end
  end

  def close(%{open: false} = claims), do: claims
  def close(claims), do: set(claims, false)

  defp set(claims, open) do
    :ets.update_element(claims.cluster, :process, {4, open})
    %{claims | open: open}
  end

  # Deletes lost claims in one pass over the table. Called if no claim has arrived for a while, but the counter is not zero.
  defp sweep(%{cluster: cluster, counter: counter}) do
    lost = :atomics.get(counter, 1)

    if lost != 0 do
      for {_key, _pid, _meta, {:claim, caller, _on_conflict}} = row <-
            :ets.select(cluster, [{{{:_, :_}, :_, :_, {:claim, :_, :_}}, [], [:"$_"]}]),
          not Process.alive?(caller),
          do: :ets.delete_object(cluster, row)

      # A claim that is under way just now makes the counter negative; the next sweep corrects that.
      :atomics.sub(counter, 1, lost)
    end
  end

  @doc "Returns the server's name, the counter of pending claims, and whether callers may claim."
  @spec gate(Tiebeam.name()) :: {atom, :atomics.atomics_ref(), boolean}
  def gate(cluster) do
    [{:process, process, counter, open}] =
      Table.read(cluster, fn -> :ets.lookup(cluster, :process) end)

    {process, counter, open}
  end
end
