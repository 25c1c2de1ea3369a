defmodule Tiebeam.Placement.Manager.Casts do
  @moduledoc false
  # Gets each cast of a ring to the runner of its partition, here or on the next owner.
  # `tiebeam_core::placement::casts` has the protocol and its limits.
  #
  # - `table`: the `Backlog`. `cells`: what is shared with each runner that has had a cast.
  # - `held`: the slots that have casts without a ticket. `sizes`: how many bytes each slot has held
  #   since its backlog was last empty.
  # - `fetches`: for each slot that waits for the casts of its peers, when it stops waiting for late
  #   ones, and each peer's state. A peer is `:asked` until a timeout, or `:quiet` until it is asked
  #   again.
  # - `claimed`: the slots that this node has claimed, until another owner has fetched their casts.
  #   Each has the time since which that owner is known, or `nil`.
  # - `lost`: the slots whose claim was lost. Their casts could arrive long after newer ones.

  import Tiebeam.OTP, only: :macros
  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Placement.Manager.{Backlog, Notices, State}

  @enforce_keys [:limits]
  defstruct [:limits, :table, cells: %{}, fetches: %{}, claimed: %{}, polling?: false] ++
              [held: MapSet.new(), sizes: %{}, lost: MapSet.new()]

  # The limit of a Rust mailbox, in bytes. Each cast also counts for its row, which bounds their
  # number.
  @max_held 512 * 1_048_576
  @row_bytes 512

  @type t :: %__MODULE__{}
  @type slot :: non_neg_integer

  @doc "Returns `nil` unless the manager is that of a `Tiebeam.Ring`."
  @spec new(Manager.t()) :: t | nil
  def new(%{kind: :ring} = manager) when not is_dynamic_supervisor(manager),
    do: %__MODULE__{limits: Native.cast_limits(manager.release_timeout)}

  def new(_manager), do: nil

  @doc "Returns whether a call for the slot could overtake a cast that a peer still has."
  @spec fetching?(State.t(), slot :: term) :: boolean
  def fetching?(state, slot), do: state.casts != nil and is_map_key(state.casts.fetches, slot)

  @doc "Handles a cast to the manager, and ignores those that are not about a ring's casts."
  @spec handle_cast(State.t(), message :: term) :: State.t()
  def handle_cast(%{casts: nil} = state, _message), do: state

  def handle_cast(state, {:ring_cast, slot, key, request}),
    do: accept(state, slot, {key, request})

  def handle_cast(state, {:ring_fetch, slot, owner}) when is_integer(slot) and is_pid(owner),
    do: give(state, slot, owner)

  def handle_cast(state, {:ring_casts, slot, peer, batch, more?})
      when is_pid(peer) and length(batch) >= 0 do
    casts = for {_key, _request} = cast <- batch, do: cast

    if fetching?(state, slot) do
      state = advance_fetch(state, slot, peer, casts != [], more? == true)
      casts |> Enum.reduce(state, &hold(&2, slot, :fetched, &1)) |> open_if_fetched(slot)
    else
      Enum.reduce(casts, state, &accept(&2, slot, &1))
    end
  end

  def handle_cast(state, {__MODULE__, :poll}) do
    state = put_in(state.casts.polling?, false) |> poll_fetches() |> forward_overdue()
    if state.casts.fetches == %{} and Enum.empty?(state.casts.held), do: state, else: poll(state)
  end

  def handle_cast(state, {__MODULE__, :watch, runner, began, progress}),
    do: watch(state, runner, began, progress)

  def handle_cast(state, _message), do: state

  defp accept(%{casts: casts} = state, slot, cast) do
    cond do
      runner = open_runner(state, slot) ->
        state = with_table(state)
        send_tickets(state, runner, [Backlog.insert(state.casts.table, slot, :own, cast)])

      slot not in 0..(state.manager.slots - 1) ->
        dropped(state, :misrouted_cast, slot, 1)

      slot in casts.lost ->
        dropped(state, :lost_cast, slot, 1)

      owner = not is_map_key(casts.claimed, slot) and remote_owner(state, slot) ->
        forward(state, slot, owner, [cast])

      true ->
        hold_if_room(state, slot, cast)
    end
  end

  # A partition that cannot start, or has no owner, may wait for hours.
  defp hold_if_room(%{casts: casts} = state, slot, cast) do
    sizes =
      if Backlog.any?(casts.table, slot), do: casts.sizes, else: Map.delete(casts.sizes, slot)

    if Enum.sum(for held <- casts.held, do: Map.get(sizes, held, 0)) < @max_held do
      size = Map.get(sizes, slot, 0) + :erlang.external_size(cast) + @row_bytes
      hold(put_in(state.casts.sizes, Map.put(sizes, slot, size)), slot, :own, cast)
    else
      dropped(state, :excess_cast, slot, 1)
    end
  end

  defp open_runner(state, slot) do
    case state.slots do
      %{^slot => {runner, :open}} when not is_map_key(state.casts.fetches, slot) -> runner
      _closed -> nil
    end
  end

  defp with_table(%{casts: %{table: nil}} = state), do: put_in(state.casts.table, Backlog.new())
  defp with_table(state), do: state

  defp send_tickets(state, _runner, []), do: state

  defp send_tickets(%{casts: %{cells: cells, table: table}} = state, runner, ids)
       when is_map_key(cells, runner) do
    for id <- ids, do: Backlog.send_ticket(runner, table, id, cells[runner])
    state
  end

  defp send_tickets(state, runner, ids),
    do: send_tickets(put_in(state.casts.cells[runner], Backlog.new_cell()), runner, ids)

  defp hold(state, slot, origin, cast) do
    state = with_table(state)
    Backlog.insert(state.casts.table, slot, origin, cast)
    mark_held(state, slot)
  end

  defp mark_held(%{casts: casts} = state, slot) do
    claimed = Map.put_new(casts.claimed, slot, nil)
    poll(%{state | casts: %{casts | held: MapSet.put(casts.held, slot), claimed: claimed}})
  end

  defp unmark(%{casts: casts} = state, slot) do
    claimed = Map.delete(casts.claimed, slot)
    %{state | casts: %{casts | held: MapSet.delete(casts.held, slot), claimed: claimed}}
  end

  defp poll(%{casts: %{polling?: true}} = state), do: state

  defp poll(state) do
    cast_after({__MODULE__, :poll}, state.casts.limits.poll)
    put_in(state.casts.polling?, true)
  end

  # ---- the life of a slot

  @doc "Records a claim request. Senders may learn of its grant before this process does."
  @spec claiming(State.t(), slot) :: State.t()
  def claiming(%{casts: nil} = state, _slot), do: state

  def claiming(%{casts: casts} = state, slot) do
    claimed = Map.put(casts.claimed, slot, nil)
    %{state | casts: %{casts | claimed: claimed, lost: MapSet.delete(casts.lost, slot)}}
  end

  @doc "Asks the peers for the casts of a slot whose runner has just started."
  @spec started(State.t(), slot) :: State.t()
  def started(%{casts: nil} = state, _slot), do: state

  def started(state, slot) do
    state = claiming(state, slot)
    peers = Map.new(peers(state), &{&1, ask(state, slot, &1)})
    state = put_in(state.casts.fetches[slot], {now() + state.casts.limits.fetch, peers})
    open_if_fetched(state, slot)
  end

  @doc "Gives a runner that has declined its release the casts that it has not started."
  @spec reopened(State.t(), slot) :: State.t()
  def reopened(%{casts: nil} = state, _slot), do: state

  def reopened(state, slot) do
    case open_runner(state, slot) do
      nil ->
        state

      runner ->
        state = update_in(state.casts.held, &MapSet.delete(&1, slot))
        state = update_in(state.casts.cells, &Map.delete(&1, runner))
        send_tickets(state, runner, Backlog.ids(state.casts.table, slot))
    end
  end

  @doc "Gives a released runner time for its backlog."
  @spec released(State.t(), slot) :: State.t()
  def released(state, slot) do
    with %{cells: cells} <- state.casts,
         %{^slot => {runner, _status}} when is_map_key(cells, runner) <- state.slots,
         do: watch_later(state, runner, now(), Backlog.progress(cells[runner]))

    state
  end

  defp watch_later(state, runner, began, progress),
    do: cast_after({__MODULE__, :watch, runner, began, progress}, state.casts.limits.backlog_poll)

  defp watch(%{casts: %{limits: limits} = casts} = state, runner, began, before) do
    with %{^runner => cell} <- casts.cells,
         {^runner, {:released, _reason}} <- state.slots[state.runners[runner]] do
      progress = Backlog.progress(cell)
      elapsed = now() - began
      if progress != before, do: send(self(), {:prolong, runner})

      if elapsed >= limits.backlog or (elapsed >= limits.pass_on and successor?(state)),
        do: Backlog.cut_off(cell)

      watch_later(state, runner, began, progress)
    end

    state
  end

  @doc "Takes back the casts of a slot's runner, which has exited or was killed."
  @spec closed(State.t(), slot, runner :: pid | nil, reason :: term) :: State.t()
  def closed(%{casts: nil} = state, _slot, _runner, _reason), do: state

  def closed(state, slot, runner, reason) do
    {cell, state} = pop_in(state.casts.cells[runner])
    state = if cell, do: dropped(state, :cancelled_cast, slot, Backlog.running(cell)), else: state
    %{table: table, lost: lost, fetches: fetches} = casts = state.casts

    cond do
      reason == :lost ->
        casts = %{casts | lost: MapSet.put(lost, slot), fetches: Map.delete(fetches, slot)}
        state = unmark(%{state | casts: casts}, slot)
        dropped(state, :lost_cast, slot, Backlog.delete(table, slot))

      Backlog.any?(table, slot) ->
        mark_held(state, slot)

      true ->
        state
    end
  end

  # ---- the next owner

  # Returns the participants that can be expected to reply.
  defp peers(%{manager: %{cluster: cluster, name: name}}) do
    connected = Node.list(:connected)

    Table.if_running([], fn ->
      for {pid, %{passes_casts: true}} <- Manager.all(cluster, :ring, name),
          node(pid) in connected and not Table.Members.suspect?(cluster, node(pid)),
          do: pid
    end)
  end

  # The timeout covers a failure.
  defp ask(state, slot, peer) do
    Forwarder.cast(peer, {:ring_fetch, slot, self()})
    {:asked, now() + state.casts.limits.fetch}
  end

  defp advance_fetch(state, slot, peer, any?, more?) do
    {deadline, peers} = state.casts.fetches[slot]

    peers =
      cond do
        more? ->
          Map.put(peers, peer, ask(state, slot, peer))

        any? and now() < deadline ->
          Map.put(peers, peer, {:quiet, now() + state.casts.limits.quiet})

        true ->
          Map.delete(peers, peer)
      end

    put_in(state.casts.fetches[slot], {deadline, peers})
  end

  defp open_if_fetched(state, slot) do
    case state.casts.fetches[slot] do
      {_deadline, peers} when peers == %{} ->
        reopened(update_in(state.casts.fetches, &Map.delete(&1, slot)), slot)

      _waiting ->
        poll(state)
    end
  end

  defp poll_fetches(state) when state.casts.fetches == %{}, do: state

  defp poll_fetches(state) do
    responsive = peers(state)
    now = now()

    Enum.reduce(state.casts.fetches, state, fn {slot, {deadline, peers}}, state ->
      peers =
        for {peer, {status, until} = wait} <- peers,
            status == :quiet or (now < until and peer in responsive),
            into: %{},
            do: {peer, if(now < until, do: wait, else: ask(state, slot, peer))}

      open_if_fetched(put_in(state.casts.fetches[slot], {deadline, peers}), slot)
    end)
  end

  # ---- the previous owner

  defp give(state, slot, owner) when is_map_key(state.slots, slot) do
    Forwarder.cast(owner, {:ring_casts, slot, self(), [], false})
    state
  end

  defp give(%{casts: %{table: table, limits: limits}} = state, slot, owner) do
    batch = Backlog.take(table, slot, limits.batch_bytes)
    more? = Backlog.any?(table, slot)
    state = unmark(state, slot)
    state = if batch == [], do: state, else: put_in(state.casts.claimed[slot], nil)
    state = if more?, do: mark_held(state, slot), else: state

    case Forwarder.cast(owner, {:ring_casts, slot, self(), batch, more?}) do
      :ok -> state
      {:error, _busy} -> dropped(state, :unsent_cast, slot, length(batch))
    end
  end

  defp remote_owner(%{manager: %{cluster: cluster, name: name}}, slot) do
    case Table.if_running(nil, fn -> Manager.holder(cluster, :ring, name, slot) end) do
      {pid, _token} when node(pid) != node() -> pid
      _none -> nil
    end
  end

  defp forward(state, slot, owner, casts) do
    unsent =
      Enum.count(casts, fn {key, request} ->
        Forwarder.cast(owner, {:ring_cast, slot, key, request}) != :ok
      end)

    dropped(state, :unsent_cast, slot, unsent)
  end

  defp forward_held(%{casts: casts} = state, slot, owner) do
    case Backlog.take(casts.table, slot, casts.limits.batch_bytes) do
      [] -> unmark(state, slot)
      batch -> state |> forward(slot, owner, batch) |> forward_held(slot, owner)
    end
  end

  # Forwards the casts that their owner has not fetched in time, or cannot fetch. Such an owner may
  # not have read of its own grant yet.
  defp forward_overdue(%{casts: %{limits: limits} = casts} = state) do
    fetchers = peers(state)

    for slot <- casts.held,
        not is_map_key(state.slots, slot),
        owner = remote_owner(state, slot),
        node(owner) in Node.list(:connected),
        reduce: state do
      state ->
        since = casts.claimed[slot] || now()

        if now() - since >= if(owner in fetchers, do: limits.fetch, else: limits.quiet),
          do: forward_held(state, slot, owner),
          else: put_in(state.casts.claimed[slot], since)
    end
  end

  defp successor?(%{manager: %{cluster: cluster, name: name, policy: policy}}),
    do: Table.if_running(false, fn -> Manager.eligible_peer?(cluster, :ring, name, policy) end)

  # ---- stopping

  @doc "Expects casts if a claim is pending, because senders will see its grant."
  @spec stopping(State.t()) :: State.t()
  def stopping(%{casts: nil} = state), do: state

  def stopping(state) do
    pending? = Enum.any?(state.pending, &match?({_reference, {:claim, _slot}}, &1))
    if pending?, do: with_table(state), else: state
  end

  @doc """
  Returns how long a manager that released its last slot `waited` milliseconds ago should wait for
  its next message, or `nil` if it has no reason to stay.
  """
  @spec exit_delay(State.t(), waited :: non_neg_integer) :: pos_integer | nil
  def exit_delay(%{casts: casts}, _waited) when casts == nil or casts.table == nil, do: nil

  def exit_delay(%{casts: %{limits: limits} = casts} = state, waited) do
    timeout = if Enum.empty?(casts.held), do: limits.idle_exit, else: limits.exit
    if casts.claimed != %{} and waited < timeout and successor?(state), do: limits.poll
  end

  @doc "Forwards the remaining casts if they have an owner, and drops the others."
  @spec close(State.t()) :: State.t()
  def close(%{casts: nil} = state), do: state

  def close(state) do
    Enum.reduce(state.casts.held, state, fn slot, state ->
      case remote_owner(state, slot) do
        nil -> dropped(state, :ownerless_cast, slot, Backlog.delete(state.casts.table, slot))
        owner -> forward_held(state, slot, owner)
      end
    end)
  end

  defp dropped(state, _cause, _slot, 0), do: state

  defp dropped(state, cause, slot, count),
    do: %{state | notices: Notices.add(state.notices, cause, slot, count)}

  @doc "Says why casts were dropped."
  @spec explain(cause :: atom) :: String.t()
  def explain(:lost_cast), do: "this node lost their partition; a call would wait for it"
  def explain(:cancelled_cast), do: "their partition failed or was killed while it handled them"
  def explain(:excess_cast), do: "too many wait for their partition; use calls for backpressure"
  def explain(:unsent_cast), do: "the connection to their partition's next owner is busy"

  def explain(:ownerless_cast) do
    "no other node took over their partition; raise :release_timeout, or use calls for " <>
      "backpressure"
  end

  def explain(:misrouted_cast),
    do: "their key belongs to another partition; use the same :partitions on all nodes"

  defp cast_after(message, delay), do: Process.send_after(self(), gen_cast(message), delay)

  defp now, do: System.monotonic_time(:millisecond)
end
