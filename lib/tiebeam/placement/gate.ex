defmodule Tiebeam.Placement.Gate do
  @moduledoc false
  # Forwards calls to a local server and tracks which of them the server has taken from its
  # mailbox, so that callers know which calls to retry when it exits. The state is embedded in the
  # process that acts as the gate. `tiebeam_core::placement::supervision` has the rule, and
  # `Tiebeam.Placement.Gate.Caller` the other side.
  #
  # | call to a gate, in both languages | reply |
  # |---|---|
  # | `{:"$tiebeam_call", receipt, timeout, request}` | that of the server |
  # | `{:"$tiebeam_cast", receipt, timeout, request}` | `:ok`, once the cast is in the server's mailbox |
  #
  # `receipt` is a `t:GenServer.from/0`. It gets `:received` before the gate exits if the server
  # took the request and did not reply. A gate exits with `{:shutdown, {:exited, reason}}`.
  # A server's gate is published as `:gate` in the metadata of its name or group membership.
  #
  # Requests and replies pass only while the lease is valid, and are held otherwise.

  require Logger

  alias Tiebeam.Placement.Lease

  # Maximum number of held requests. Further callers time out, or retry when the gate exits.
  @max_held 10_000

  @enforce_keys [:server]
  defstruct [
    :server,
    :lease,
    :alias,
    :taken,
    :held,
    sent: 0,
    pending: %{},
    observable?: true,
    admitting?: true
  ]

  @typedoc """
  Calls are numbered; `sent` is the last number and `taken` holds the last one that the server has
  seen. `alias` and `taken` are `nil` until the first request. `held` is `nil` unless the lease is
  being polled; its lists are newest first, and `count` includes the dropped requests.
  """
  @type t :: %__MODULE__{
          server: pid,
          lease: Lease.t() | nil,
          observable?: boolean,
          admitting?: boolean,
          held: %{requests: [tuple], replies: [tuple], count: non_neg_integer} | nil,
          alias: reference | nil,
          taken: :atomics.atomics_ref() | nil,
          sent: non_neg_integer,
          pending: %{
            pos_integer => {GenServer.from(), receipt :: GenServer.from(), timer :: reference}
          }
        }

  @behaviours [GenServer, GenStage, :gen_server, :gen_statem]

  @dialyzer :no_improper_lists

  @doc """
  Creates a gate. Pass `observable?: false` for a server that is not `supported?/1`: every
  forwarded call then counts as taken.
  """
  @spec new(pid, Lease.t() | nil, observable?: boolean) :: t
  def new(server, lease \\ nil, options \\ []) do
    observable? = Keyword.get(options, :observable?, true)
    %__MODULE__{server: server, lease: lease, observable?: observable?}
  end

  @doc "Returns whether a process that has just started reports its messages to `:sys`."
  @spec supported?(pid) :: boolean
  def supported?(pid) when node(pid) != node(), do: false

  def supported?(pid) do
    case Process.info(pid, :current_stacktrace) do
      {:current_stacktrace, stack} ->
        Enum.any?(stack, &(elem(&1, 0) in @behaviours)) or behaviour?(pid)

      nil ->
        false
    end
  end

  # The stack of a busy or hibernating server does not show its behaviour.
  defp behaviour?(pid) do
    with {module, :init, 1} <- :proc_lib.translate_initial_call(pid),
         true <- function_exported?(module, :module_info, 1) do
      declared =
        module.module_info(:attributes) |> Keyword.get_values(:behaviour) |> List.flatten()

      Enum.any?(declared, &(&1 in @behaviours))
    else
      _other -> false
    end
  end

  @doc "Handles a call to the gate."
  @spec handle_call(t, request :: term, GenServer.from()) :: t
  def handle_call(gate, {:"$tiebeam_call", {_pid, _tag}, timeout, _request} = call, from)
      when timeout in 0..0xFFFFFFFF,
      do: admit(gate, call, from)

  def handle_call(gate, {:"$tiebeam_cast", _receipt, timeout, _request} = cast, from)
      when is_integer(timeout),
      do: admit(gate, cast, from)

  def handle_call(gate, other, from) do
    GenServer.reply(from, {:error, {:bad_request, other}})
    gate
  end

  # The caller gets no receipt, so it retries when the gate exits.
  defp admit(%{admitting?: false} = gate, _request, _from), do: gate

  defp admit(gate, request, from) do
    if gate.held == nil and Lease.valid?(gate.lease),
      do: forward(gate, request, from),
      else: gate |> start_holding() |> hold_request(request, from)
  end

  defp forward(gate, {:"$tiebeam_call", receipt, timeout, request}, {caller, _tag} = from) do
    %{sent: sent} = gate = install(gate)
    number = sent + 1
    # A plain process may reply to the pid instead of the alias.
    caller = if gate.observable?, do: caller, else: self()
    send(gate.server, {:"$gen_call", {caller, [[:alias | gate.alias] | number]}, request})
    timer = Process.send_after(self(), {__MODULE__, :expired, number}, timeout)
    %{gate | sent: number, pending: Map.put(gate.pending, number, {from, receipt, timer})}
  end

  defp forward(gate, {:"$tiebeam_cast", _receipt, _timeout, request}, from) do
    gate = install(gate)
    GenServer.cast(gate.server, request)
    GenServer.reply(from, :ok)
    gate
  end

  defp start_holding(%{held: nil} = gate),
    do: poll(%{gate | held: %{requests: [], replies: [], count: 0}})

  defp start_holding(gate), do: gate

  defp poll(gate) do
    Process.send_after(self(), {__MODULE__, :poll}, Lease.poll_interval())
    gate
  end

  defp hold_request(%{held: held} = gate, request, from) when held.count < @max_held do
    deadline = System.monotonic_time(:millisecond) + elem(request, 2)
    requests = [{request, from, deadline} | held.requests]
    %{gate | held: %{held | requests: requests, count: held.count + 1}}
  end

  defp hold_request(gate, _request, _from) do
    if gate.held.count == @max_held do
      Logger.warning(
        "dropping requests for #{inspect(gate.server)}: #{@max_held} are waiting for a quorum"
      )
    end

    update_in(gate.held.count, &(&1 + 1))
  end

  # Handles the held messages again, except requests whose callers have timed out.
  defp replay(%{held: nil} = gate), do: gate

  defp replay(%{held: held} = gate) do
    gate = List.foldr(held.replies, %{gate | held: nil}, &handle_info(&2, &1))

    List.foldr(held.requests, gate, fn {request, from, deadline}, gate ->
      case remaining(deadline) do
        0 -> gate
        timeout -> admit(gate, put_elem(request, 2, timeout), from)
      end
    end)
  end

  defp install(%{alias: nil, observable?: false} = gate), do: %{gate | alias: :erlang.alias()}

  defp install(%{alias: nil} = gate) do
    gate = %{gate | alias: :erlang.alias(), taken: :atomics.new(1, [])}

    # The server may be busy. It handles this message before any request, so no reply is needed.
    # The id differs from that of an earlier gate for the same server.
    try do
      :sys.install(gate.server, {gate.alias, &__MODULE__.observe/3, {gate.alias, gate.taken}}, 0)
    catch
      :exit, _reason -> :ok
    end

    gate
  end

  defp install(gate), do: gate

  @doc false
  # Runs in the server before it handles a message: see `:sys.install/3`.
  def observe({alias, taken} = state, event, _name) do
    case event do
      {:in, {:"$gen_call", {_, [[:alias | ^alias] | number]}, _}} ->
        :atomics.put(taken, 1, number)

      {:in, {{:call, {_, [[:alias | ^alias] | number]}}, _}, _state} ->
        :atomics.put(taken, 1, number)

      _other ->
        :ok
    end

    state
  end

  @doc "Handles any other message to the gate's process."
  @spec handle_info(t, message :: term) :: t
  def handle_info(%{alias: alias} = gate, {[[:alias | alias] | number], reply} = message)
      when is_map_key(gate.pending, number) do
    if Lease.valid?(gate.lease) do
      {{from, _receipt, timer}, pending} = Map.pop!(gate.pending, number)
      Process.cancel_timer(timer, async: true, info: false)
      # Send from this process, so that the reply arrives before the gate's exit signal.
      GenServer.reply(from, reply)
      %{gate | pending: pending}
    else
      gate = start_holding(gate)
      update_in(gate.held.replies, &[message | &1])
    end
  end

  def handle_info(gate, {__MODULE__, :poll}),
    do: if(Lease.valid?(gate.lease), do: replay(gate), else: poll(gate))

  # The caller is about to time out. If the gate exits first, the caller must not assume that the
  # call was undelivered.
  def handle_info(gate, {__MODULE__, :expired, number}) do
    {call, pending} = Map.pop(gate.pending, number)
    with {_from, receipt, _timer} <- call, do: GenServer.reply(receipt, :received)
    %{gate | pending: pending}
  end

  def handle_info(gate, _message), do: gate

  @doc "Forwards no more requests. Their callers retry when the gate exits."
  @spec stop_admitting(t) :: t
  def stop_admitting(gate), do: %{gate | admitting?: false}

  @doc "Returns whether no caller is waiting for the reply to a forwarded call."
  @spec idle?(t) :: boolean
  def idle?(gate), do: gate.pending == %{}

  @doc """
  Waits until the server has handled all forwarded requests and sent their replies, at most until
  `deadline` in monotonic milliseconds. New requests stay in the gate's mailbox.
  """
  @spec drain(t, deadline :: integer) :: t
  def drain(%{alias: nil} = gate, _deadline), do: gate

  def drain(gate, deadline) do
    monitor = Process.monitor(gate.server)
    gate = await_replies(gate, monitor, deadline)
    Process.demonitor(monitor, [:flush])

    # A barrier: the server replies only after it has handled the casts.
    try do
      if gate.observable?, do: :sys.statistics(gate.server, :get, remaining(deadline))
    catch
      :exit, _reason -> :ok
    end

    gate
  end

  defp await_replies(%{pending: pending} = gate, _monitor, _deadline) when pending == %{},
    do: gate

  defp await_replies(%{alias: alias} = gate, monitor, deadline) do
    receive do
      {[[:alias | ^alias] | _], _} = reply ->
        gate |> handle_info(reply) |> await_replies(monitor, deadline)

      {__MODULE__, :expired, _} = timer ->
        gate |> handle_info(timer) |> await_replies(monitor, deadline)

      {__MODULE__, :poll} = timer ->
        gate |> handle_info(timer) |> await_replies(monitor, deadline)

      {:DOWN, ^monitor, :process, _server, _reason} ->
        gate
    after
      remaining(deadline) -> gate
    end
  end

  @doc """
  Sends the last replies, if the lease is valid, and the receipts. The gate's process must exit
  next.
  """
  @spec close(t) :: :ok
  def close(%{alias: nil}), do: :ok

  def close(gate) do
    all_taken? = not gate.observable? or Process.alive?(gate.server)
    gate = gate |> stop_admitting() |> replay()
    gate = await_replies(gate, nil, System.monotonic_time(:millisecond))
    taken = if all_taken?, do: gate.sent, else: :atomics.get(gate.taken, 1)

    for {number, {_from, receipt, _timer}} <- gate.pending,
        number <= taken,
        do: GenServer.reply(receipt, :received)

    :ok
  end

  defp remaining(deadline), do: max(deadline - System.monotonic_time(:millisecond), 0)
end
