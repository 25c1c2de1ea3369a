defmodule Tiebeam.Raft.Leases do
  @moduledoc false
  # The claims of local processes: when each expires, and what its holder has been told. The table
  # outlives a crash of `Tiebeam.Raft.Watchdog`, which runs the functions that change it.
  # `watchdog.txt` has the test vectors shared with Rust.
  #
  # | row | meaning |
  # |---|---|
  # | `{{:claim, kind, name}, lease, told}` | `told` is `nil` while the holder may act |
  # | `{{:armed, token}, key}` | an index of the claims whose holders may act |
  # | `{{:ttl, until, token}}` | those of them that have a TTL |
  # | `{{:held, token}, observer}` | the locks and slots that are not lost; see `observe/3` |

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Registry.Key
  alias Tiebeam.Registry.Strong.Guard

  @enforce_keys [:cluster, :table, :watchdog]
  defstruct @enforce_keys

  @type t :: %__MODULE__{cluster: Tiebeam.name(), table: :ets.table(), watchdog: pid | atom}

  @typedoc "The end of the session lease, by `Tiebeam.Native.now/0`, or of one claim's TTL."
  @type expiry :: {:session, until :: integer} | {:claim, token :: pos_integer}

  @typedoc "A process that works under a claim, and the message that it gets at the loss."
  @type observer :: {pid, message :: term} | nil

  @spec new(Tiebeam.name(), watchdog :: pid | atom) :: t
  def new(cluster, watchdog),
    do: %__MODULE__{cluster: cluster, table: Table.leases_of(cluster), watchdog: watchdog}

  @doc "Applies the changes from a core that was created at `origin`."
  @spec update(t, [Native.lease_update()], origin :: integer) :: :ok
  def update(%{table: table}, updates, origin) do
    Enum.each(updates, fn {kind, name, update} ->
      key = {:claim, kind, name}
      previous = :ets.lookup(table, key)
      Enum.each(previous, &disarm(table, &1))

      with {pid, token, until, on_expiry} <- update, {:ok, pid} <- Codec.decode(pid) do
        lease = %{pid: pid, token: token, until: until && until + origin, on_expiry: on_expiry}
        told = List.first(for {_key, %{token: ^token}, told} <- previous, do: told)
        insert(table, {key, lease, told})
        if kind != :name and told != :lost, do: index_held(table, previous, token)
      else
        _ended ->
          :ets.delete(table, key)
          take_held(table, previous)
      end
    end)
  end

  # A claim stays in the index while it is renewed, and keeps its observer when it is reacquired.
  defp index_held(table, [{_key, %{token: token}, _told}], token),
    do: :ets.insert_new(table, {{:held, token}, nil})

  defp index_held(table, previous, token),
    do: :ets.insert(table, {{:held, token}, take_held(table, previous)})

  defp take_held(table, rows) do
    with [{_key, %{token: token}, _told}] <- rows,
         [{_key, observer}] <- :ets.take(table, {:held, token}),
         do: observer,
         else: ([] -> nil)
  end

  @doc "Returns whether the holder already has this notification from the core."
  @spec told?(t, Native.claim_report()) :: boolean
  def told?(%{table: table}, {status, _pid, kind, name, token}) do
    case :ets.lookup(table, {:claim, kind, name}) do
      [{_key, %{token: ^token}, told}] -> status != :resumed and told in [status, :lost]
      _other -> false
    end
  end

  @doc "Passes on a notification from the core, unless the holder already has it."
  @spec notify(t, Native.claim_report()) :: :ok
  def notify(leases, {status, pid, kind, name, token} = report) do
    case :ets.lookup(leases.table, {:claim, kind, name}) do
      [{_key, %{token: ^token}, _told} = row] ->
        unless told?(leases, report), do: tell(leases, row, status)

      # The claim was granted in the same step, or under another token.
      _other ->
        with {:ok, pid} <- Codec.decode(pid), do: deliver(leases, pid, status, kind, name, token)
    end

    :ok
  end

  @doc "Returns when the next claim expires, its token and the cause, or `nil` without any."
  @spec next_expiry(t) :: {at :: integer, token :: pos_integer, expiry} | nil
  def next_expiry(%{cluster: cluster, table: table}) do
    case :ets.next(table, {:armed, 0}) do
      {:armed, lowest} ->
        # The claims of an earlier session have the lowest tokens.
        until = Table.Raft.covered_until(cluster, lowest)

        case :ets.next(table, {:ttl, 0, 0}) do
          {:ttl, at, token} when at < until -> {at, token, {:claim, token}}
          _later -> {until, lowest, {:session, until}}
        end

      _none ->
        nil
    end
  end

  @doc "Notifies the holder of a claim that `next_expiry/1` has returned."
  @spec expire(t, token :: pos_integer) :: true
  def expire(%{table: table} = leases, token) do
    [{_key, lease, nil} = row] =
      :ets.lookup(table, :ets.lookup_element(table, {:armed, token}, 2))

    tell(leases, row, lease.on_expiry)
  end

  @doc "Ends the session lease, and reports all claims as lost."
  @spec revoke(t) :: :ok
  def revoke(leases) do
    :ets.delete(leases.cluster, :session_lease)
    reduce(leases, :ok, fn row, :ok -> lose(leases, row) end)
  end

  @doc """
  Reports all claims as lost and removes them, except those that a new core has inherited. Returns
  whether one of those has expired, which the previous core may not have learned.
  """
  @spec retain(t, tokens :: MapSet.t()) :: boolean
  def retain(leases, tokens) do
    reduce(leases, false, fn {key, lease, told} = row, expired? ->
      if lease.token in tokens do
        expired? or told != nil
      else
        lose(leases, row)
        :ets.delete(leases.table, key)
        expired?
      end
    end)
  end

  @doc "Returns whether the local holder of a claim may still act under this token."
  @spec held?(Tiebeam.name(), kind :: atom, name :: binary, token :: pos_integer) :: boolean
  def held?(cluster, kind, name, token) do
    read = fn -> :ets.lookup(Table.leases_of(cluster), {:claim, kind, name}) end
    match?([{_key, %{token: ^token}, nil}], Table.if_running([], read))
  end

  @doc "Returns whether a lock or slot is neither lost nor released. It may be suspended."
  @spec kept?(Tiebeam.name(), token :: non_neg_integer) :: boolean
  def kept?(cluster, token) do
    :ets.member(Table.leases_of(cluster), {:held, token})
  rescue
    ArgumentError -> false
  end

  @doc "Replaces the observer of a slot. It is notified of a loss after the holder."
  @spec observe(Tiebeam.name(), token :: non_neg_integer, observer) :: boolean
  def observe(cluster, token, observer) do
    write = fn -> :ets.update_element(Table.leases_of(cluster), {:held, token}, {2, observer}) end
    Table.if_running(false, write)
  end

  defp reduce(leases, acc, fun, previous \\ {:claim, 0, 0}) do
    case :ets.next(leases.table, previous) do
      {:claim, _kind, _name} = key ->
        reduce(leases, fun.(hd(:ets.lookup(leases.table, key)), acc), fun, key)

      _end ->
        acc
    end
  end

  defp lose(leases, {_key, _lease, told} = row) do
    if told != :lost, do: tell(leases, row, :lost)
    :ok
  end

  # The message precedes the row, so `told?/2` never runs ahead of it.
  defp tell(leases, {{:claim, kind, name} = key, lease, _told} = row, status) do
    observer = if status == :lost, do: take_held(leases.table, [row])
    deliver(leases, lease.pid, status, kind, name, lease.token)
    with {pid, message} <- observer, do: send(pid, message)
    disarm(leases.table, row)
    insert(leases.table, {key, lease, if(status != :resumed, do: status)})
  end

  defp deliver(%{cluster: cluster}, pid, status, kind, name, token) do
    if status == :lost, do: unlist(cluster, kind, name, token)
    # This fixes the deadline, however late the holder reads the notification.
    if status == :suspended, do: Table.Raft.suspension_deadline(cluster)

    with {:ok, name} <- Codec.decode(name),
         false <- Forwarder.stale?(pid),
         false <- kind == :name and Guard.notify(cluster, name, pid, status),
         do: send(pid, {:tiebeam, cluster, {status, kind, name, token}})
  end

  defp unlist(cluster, kind, name, token) do
    with table when table != nil <- Table.if_running(nil, fn -> Table.raft_of(cluster) end),
         {:ok, name} <- Codec.decode(name),
         do: Table.Raft.unlist_claim(table, {kind, Key.from_name(name)}, token)
  end

  defp insert(table, {key, %{token: token, until: until}, nil} = row) do
    ttl = if until, do: [{{:ttl, until, token}}], else: []
    :ets.insert(table, [row, {{:armed, token}, key} | ttl])
  end

  defp insert(table, row), do: :ets.insert(table, row)

  defp disarm(table, {_key, %{token: token, until: until}, nil}) do
    :ets.delete(table, {:ttl, until, token})
    :ets.delete(table, {:armed, token})
  end

  defp disarm(_table, _told), do: true
end
