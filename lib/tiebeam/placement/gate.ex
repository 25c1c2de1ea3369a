defmodule Tiebeam.Placement.Gate do
  @moduledoc false
  # Forwards calls to a local server and tracks which of them the server has taken from its
  # mailbox, so that callers know which calls to retry when it exits. The state is embedded in the
  # process that acts as the gate. `tiebeam_core::dynamic_supervisor` has the rule, and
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
  # Each call follows a system message. A server that exits without having replied to that message
  # cannot have taken the call.
  #
  # A cast that may start its server on demand has `:start` as its receipt. From the first one on,
  # casts follow such a message too, and are kept until the reply, for the server's next process. A
  # Rust server needs none of that, because it acknowledges only the casts that it has taken.
  #
  # Requests and replies pass only while the lease is valid, and are held otherwise. A release
  # holds requests too. The gate's process must suspend the server on time, so it blocks on neither
  # a connection nor the log.

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.{OTP, Table}
  alias Tiebeam.Descendants.{PollTimer, Scanner}
  alias Tiebeam.Placement.{Lease, Release}
  alias Tiebeam.Registry.Reads.Listing
  alias Tiebeam.Server.Reporter

  # Maximum number of held requests. Further callers time out, or retry when the gate exits.
  @max_held 10_000

  # The core's `STALE_AGE`, in milliseconds.
  @stale_age 12_000

  @enforce_keys [:server, :lease, :observable?]
  defstruct @enforce_keys ++
              [
                :alias,
                :held,
                :casts,
                sent: 0,
                taken: 0,
                pending: %{},
                senders: %{},
                admits: :all,
                polling?: false
              ]

  @typedoc """
  Requests are numbered; `sent` is the last number, and `taken` the last one that the server may have
  seen. Unless the server is `observable?`, that is every forwarded call. `alias` is `nil` until
  the first request. `held` is `nil` unless something is held; its lists are newest first,
  and `count` includes the dropped requests. `senders` has the monitors of the processes that are
  sending a reply over a busy connection. `casts` has those that the server has not taken, or is
  `nil` if none are kept.
  """
  @type t :: %__MODULE__{
          server: pid,
          lease: Lease.t() | nil,
          observable?: boolean,
          admits: :all | :urgent | :none,
          polling?: boolean,
          held: %{requests: [tuple], replies: [tuple], count: non_neg_integer} | nil,
          alias: reference | nil,
          casts: :queue.queue({pos_integer, cast}) | nil,
          taken: non_neg_integer,
          sent: non_neg_integer,
          senders: %{reference => true},
          pending: %{
            pos_integer =>
              {GenServer.from(), receipt :: GenServer.from(), timer :: reference,
               since :: integer}
          }
        }

  @typedoc "A cast that has been acknowledged."
  @type cast :: {request :: term, starts? :: boolean}

  @dialyzer :no_improper_lists

  @spec new(pid, Lease.t() | nil) :: t
  def new(server, lease),
    do: %__MODULE__{server: server, lease: lease, observable?: OTP.server?(server)}

  @doc "Handles a call to the gate."
  @spec handle_call(t, request :: term, GenServer.from()) :: t
  def handle_call(gate, {:"$tiebeam_call", {_pid, _tag}, timeout, _request} = call, from)
      when timeout in 0..0xFFFFFFFF,
      do: admit(gate, call, from)

  def handle_call(gate, {:"$tiebeam_cast", _receipt, timeout, _request} = cast, from)
      when is_integer(timeout),
      do: admit(gate, cast, from)

  def handle_call(gate, other, from), do: reply(gate, from, {:error, {:bad_request, other}})

  defp reply(gate, from, reply) do
    if OTP.try_reply(from, reply) do
      gate
    else
      {_sender, monitor} = spawn_monitor(__MODULE__, :send_reply, [from, reply])
      put_in(gate.senders[monitor], true)
    end
  end

  @doc false
  @spec send_reply(GenServer.from(), reply :: term) :: :ok
  def send_reply(from, reply) do
    Scanner.exempt()
    GenServer.reply(from, reply)
  end

  # A held request gets no receipt, so its caller retries if the gate exits.
  defp admit(gate, request, from) do
    if admits?(gate, request) and Lease.valid?(gate.lease),
      do: forward(gate, request, from),
      else: gate |> start_holding() |> hold_request(request, from)
  end

  defp admits?(%{admits: :urgent}, {kind, _receipt, timeout, _request}),
    do: kind == :"$tiebeam_cast" or Release.urgent?(timeout)

  defp admits?(gate, _request), do: gate.admits == :all and gate.held == nil

  defp forward(gate, {:"$tiebeam_call", receipt, timeout, request}, {caller, _tag} = from) do
    gate = with_alias(gate)
    number = gate.sent + 1
    if gate.observable?, do: OTP.request_ack(gate.server, {gate.alias, number})
    # A plain process may reply to the pid instead of the alias.
    caller = if gate.observable?, do: caller, else: self()
    send(gate.server, gen_call({caller, [alias_tag(gate.alias) | number]}, request))
    timer = Process.send_after(self(), {__MODULE__, :expired, number}, timeout)
    call = {from, receipt, timer, System.monotonic_time(:millisecond)}
    %{gate | sent: number, pending: Map.put(gate.pending, number, call)}
  end

  defp forward(gate, {:"$tiebeam_cast", receipt, _timeout, request}, from),
    do: gate |> with_alias() |> cast({request, receipt == :start}) |> reply(from, :ok)

  defp cast(%{observable?: true} = gate, {request, starts?} = cast)
       when starts? or gate.casts != nil do
    number = gate.sent + 1
    OTP.request_ack(gate.server, {gate.alias, number})
    GenServer.cast(gate.server, request)
    %{gate | sent: number, casts: :queue.in({number, cast}, gate.casts || :queue.new())}
  end

  defp cast(gate, {request, _starts?}) do
    GenServer.cast(gate.server, request)
    gate
  end

  defp forget_taken(%{casts: casts} = gate) do
    case casts && :queue.peek(casts) do
      {:value, {number, _cast}} when number <= gate.taken ->
        forget_taken(%{gate | casts: :queue.drop(casts)})

      _none ->
        gate
    end
  end

  @doc "Passes on the `unhandled_casts/1` of the server's previous process, ahead of any request."
  @spec resend(t, [cast]) :: t
  def resend(gate, []), do: gate

  def resend(gate, casts) do
    # A server that has exited already can no longer be recognized, and takes nothing.
    observable? = gate.observable? or Listing.exited?(gate.server)
    gate = with_alias(%{gate | observable?: observable?, casts: :queue.new()})
    Enum.reduce(casts, gate, &cast(&2, &1))
  end

  @doc """
  Returns the casts that the server of a closed gate did not take, in order, if one of them may
  start it on demand.
  """
  @spec unhandled_casts(t) :: [cast]
  def unhandled_casts(%{casts: nil}), do: []

  def unhandled_casts(gate) do
    casts = for {_number, cast} <- :queue.to_list(gate.casts), do: cast
    if List.keymember?(casts, true, 1), do: casts, else: []
  end

  defp start_holding(gate) do
    gate = %{gate | held: gate.held || %{requests: [], replies: [], count: 0}}
    if gate.admits == :none, do: gate, else: poll(gate)
  end

  defp poll(%{polling?: true} = gate), do: gate

  defp poll(gate) do
    PollTimer.start({__MODULE__, :poll}, Lease.poll_interval())
    %{gate | polling?: true}
  end

  defp hold_request(%{held: held} = gate, request, from) when held.count < @max_held do
    deadline = System.monotonic_time(:millisecond) + elem(request, 2)
    requests = [{request, from, deadline} | held.requests]
    %{gate | held: %{held | requests: requests, count: held.count + 1}}
  end

  defp hold_request(gate, _request, _from) do
    if gate.held.count == @max_held and gate.admits == :all do
      Reporter.log(
        Table.Config.reporter(Lease.cluster(gate.lease)),
        :warning,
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

  defp with_alias(gate), do: %{gate | alias: gate.alias || :erlang.alias()}

  @doc "Handles any other message to the gate's process."
  @spec handle_info(t, message :: term) :: t
  def handle_info(%{alias: alias} = gate, {[alias_tag(alias) | number], reply} = message)
      when is_map_key(gate.pending, number) do
    if Lease.valid?(gate.lease) do
      {{from, _receipt, timer, _since}, pending} = Map.pop!(gate.pending, number)
      Process.cancel_timer(timer, async: true, info: false)
      reply(%{gate | pending: pending}, from, reply)
    else
      gate = gate |> start_holding() |> poll()
      update_in(gate.held.replies, &[message | &1])
    end
  end

  def handle_info(%{alias: alias} = gate, {{alias, number}, _ack}),
    do: forget_taken(%{gate | taken: number})

  def handle_info(gate, {__MODULE__, :poll}) do
    gate = %{gate | polling?: false}
    if Lease.valid?(gate.lease), do: replay(gate), else: poll(gate)
  end

  # The caller is about to time out. If the gate exits first, the caller must not assume that the
  # call was undelivered.
  def handle_info(gate, {__MODULE__, :expired, number}) do
    case Map.pop(gate.pending, number) do
      {{_from, receipt, _timer, _since}, pending} ->
        reply(%{gate | pending: pending}, receipt, :received)

      {nil, _pending} ->
        gate
    end
  end

  def handle_info(gate, {:DOWN, monitor, :process, _sender, _reason}),
    do: %{gate | senders: Map.delete(gate.senders, monitor)}

  def handle_info(gate, _message), do: gate

  @doc "Holds new requests until `start_admitting/2`. Their callers retry if the gate exits."
  @spec stop_admitting(t) :: t
  def stop_admitting(gate), do: %{gate | admits: :none}

  @doc "With `:urgent`, each call is held until `Tiebeam.Placement.Release.urgent?/1` applies."
  @spec start_admitting(t, :all | :urgent) :: t
  def start_admitting(gate, which \\ :all), do: replay(%{gate | admits: which})

  @doc "Returns how many of the calls up to number `last` have no reply yet."
  @spec open_calls(t, last :: non_neg_integer) :: non_neg_integer
  def open_calls(gate, last),
    do: Enum.count(gate.pending, fn {number, _call} -> number <= last end)

  @doc "Returns whether each open call is old enough to be a long poll."
  @spec stale?(t) :: boolean
  def stale?(gate) do
    latest = System.monotonic_time(:millisecond) - @stale_age
    Enum.all?(gate.pending, fn {_number, {_from, _receipt, _timer, since}} -> since <= latest end)
  end

  @doc "Returns whether no caller is waiting for the reply to a forwarded call."
  @spec idle?(t) :: boolean
  def idle?(gate), do: gate.pending == %{}

  @doc "Returns whether any request has been forwarded."
  @spec used?(t) :: boolean
  def used?(gate), do: gate.alias != nil

  @doc """
  Sends the last replies, if the lease is valid, and the receipts. The server must have exited,
  and the gate's process must exit next.
  """
  @spec close(t) :: t
  def close(%{alias: nil} = gate), do: gate

  def close(gate) do
    gate = gate |> stop_admitting() |> replay() |> read_mailbox()
    taken = if gate.observable?, do: gate.taken, else: gate.sent

    for {number, {_from, receipt, _timer, _since}} <- gate.pending,
        number <= taken,
        do: GenServer.reply(receipt, :received)

    await_senders(gate.senders)
    gate
  end

  # Their replies must arrive before the gate's exit signal.
  defp await_senders(senders) when senders == %{}, do: :ok

  defp await_senders(senders) do
    receive do
      {:DOWN, monitor, :process, _sender, _reason} when is_map_key(senders, monitor) ->
        await_senders(Map.delete(senders, monitor))
    end
  end

  defp read_mailbox(%{alias: alias} = gate) do
    receive do
      {[alias_tag(^alias) | _number], _} = reply -> gate |> handle_info(reply) |> read_mailbox()
      {{^alias, _number}, _} = ack -> gate |> handle_info(ack) |> read_mailbox()
    after
      0 -> gate
    end
  end

  defp remaining(deadline), do: max(deadline - System.monotonic_time(:millisecond), 0)
end
