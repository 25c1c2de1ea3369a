defmodule Tiebeam.Placement.Gate.Caller do
  @moduledoc false
  # Calls a process that may be moving between nodes. Retries only requests that were certainly
  # not handled.

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Net.Forwarder

  @typedoc "A process with the metadata of its name or group membership, which may name a gate."
  @type target :: {pid, metadata :: term}

  @typedoc """
  Locates the process within a timeout in milliseconds. Returns `nil` to request a retry.
  """
  @type find :: (non_neg_integer -> target | nil | {:error, term})

  @typedoc "Returns the processes that may currently serve the request. Never blocks."
  @type lookup :: (-> [pid])

  @type locator :: {Tiebeam.name(), find, lookup}

  @doc """
  Returns the reply, or `{:error, :unavailable}` if no process took the request in time. Also
  returns the node that got the request.
  """
  @spec call(locator, request :: term, timeout :: pos_integer) ::
          {{:ok, term} | {:error, term}, node | nil}
  def call(locator, request, timeout), do: run(locator, {:"$tiebeam_call", request}, timeout)

  @doc """
  Like `call/3`, but returns as soon as the cast is delivered. With `starts?`, a process that stops
  by itself before it takes the cast is started again.
  """
  @spec cast(locator, request :: term, timeout :: pos_integer, starts? :: boolean) ::
          :ok | {:error, term}
  def cast(locator, request, timeout, starts? \\ false) do
    kind = if starts?, do: :starting_cast, else: :"$tiebeam_cast"
    {result, _node} = run(locator, {kind, request}, timeout)
    with {:ok, _ack} <- result, do: :ok
  end

  @doc "Calls all targets concurrently, without retries."
  @spec call_all([target], request :: term, timeout :: non_neg_integer) :: [
          {pid, {:ok | :error, term}}
        ]
  @dialyzer {:no_improper_lists, call_all: 3}
  def call_all(targets, request, timeout) do
    # Receipts go to an inactive alias, which discards them.
    alias = :erlang.alias()
    :erlang.unalias(alias)
    gated = {:"$tiebeam_call", {self(), alias_tag(alias)}, timeout, request}

    {own, targets} = Enum.split_with(targets, &(elem(&1, 0) == self()))
    refused = for {pid, _metadata} <- own, do: {pid, {:error, :calling_self}}

    calls =
      Enum.map(targets, fn
        {_pid, %{gate: gate}} when is_pid(gate) -> {gate, gated}
        {pid, _metadata} -> {pid, request}
      end)

    replies =
      for {{pid, _metadata}, {_process, result}} <-
            Enum.zip(targets, Forwarder.call_each(calls, timeout)) do
        case classify(result, :exited) do
          {:failed, _failure, reason} -> {pid, {:error, {:down, reason}}}
          result -> {pid, result}
        end
      end

    refused ++ replies
  end

  @doc "Returns the target if its node is connected. Otherwise the process is about to move."
  @spec connected(target | nil) :: target | nil
  def connected(nil), do: nil

  def connected({pid, _metadata} = target),
    do: if(node(pid) in [node() | Node.list(:connected)], do: target)

  @doc """
  Returns whether a process on an unresponsive node has a successor. A responsive one still
  replies.
  """
  @spec replaced?(Tiebeam.name(), pid, lookup) :: boolean
  def replaced?(cluster, pid, lookup) do
    Table.if_running(false, fn ->
      current = lookup.()

      current != [] and pid not in current and
        not match?(%{status: :alive}, Table.Members.get(cluster, node(pid)))
    end)
  end

  defp run(locator, message, timeout),
    do: FencedCall.run(fn -> attempt(locator, message, now() + timeout, 0) end)

  defp attempt({cluster, find, lookup} = locator, message, deadline, number) do
    result =
      with {pid, metadata} when is_pid(pid) <- find.(remaining(deadline)),
           :ok <- check_self(pid, message),
           :ok <- FencedCall.await_lease(),
           timeout when timeout > 0 <- remaining(deadline) do
        replaced? = fn -> replaced?(cluster, pid, lookup) end
        {deliver(pid, metadata, message, timeout, replaced?), node(pid)}
      else
        {:error, reason} -> {{:error, reason}, nil}
        _not_found -> {{:failed, :not_delivered, :noproc}, nil}
      end

    with {{:failed, failure, reason}, node} <- result do
      case {Native.call_retry(failure, number), remaining(deadline)} do
        {nil, _remaining} ->
          {{:error, {:down, reason}}, node}

        {delay, remaining} when delay >= remaining ->
          Process.sleep(remaining)
          {{:error, :unavailable}, nil}

        {delay, _remaining} ->
          Process.sleep(delay)
          FencedCall.await_lease()
          attempt(locator, message, deadline, number + 1)
      end
    end
  end

  defp check_self(pid, {:"$tiebeam_call", _request}) when pid == self(),
    do: {:error, :calling_self}

  defp check_self(_pid, _message), do: :ok

  @dialyzer {:no_improper_lists, deliver: 5}
  defp deliver(pid, %{gate: gate}, {kind, request}, timeout, replaced?) when is_pid(gate) do
    alias = :erlang.alias()

    gated =
      case kind do
        :starting_cast when gate != pid -> {:"$tiebeam_cast", :start, timeout, request}
        :starting_cast -> {:"$tiebeam_cast", {self(), alias_tag(alias)}, timeout, request}
        kind -> {kind, {self(), alias_tag(alias)}, timeout, request}
      end

    result = Forwarder.call_one(gate, gated, timeout, replaced?)
    :erlang.unalias(alias)

    receive do
      # A server may itself exit with `:noproc`.
      {alias_tag(^alias), :received} when result == {:error, :noproc} ->
        {:failed, :exited, :noproc}

      {alias_tag(^alias), :received} ->
        classify(result, :exited)
    after
      0 ->
        # A Rust server sends a receipt for everything that it handles, so its node refused this.
        if gate == pid and match?({:ok, {:error, {:draining, _text}}}, result),
          do: {:failed, :not_delivered, :draining},
          else: classify(result, :no_receipt)
    end
  end

  defp deliver(pid, _metadata, {:"$tiebeam_call", request}, timeout, replaced?),
    do: pid |> Forwarder.call_one(request, timeout, replaced?) |> classify(:exited)

  defp deliver(pid, _metadata, {_cast, request}, _timeout, _replaced?),
    do: with(:ok <- Forwarder.cast(pid, request), do: {:ok, :ok})

  defp classify({:error, :noproc}, _exit), do: {:failed, :not_delivered, :noproc}

  defp classify({:error, {:down, {:nodedown, _node} = reason}}, _exit),
    do: {:failed, :disconnected, reason}

  defp classify({:error, {:down, :replaced}} = unknown, _exit), do: unknown
  defp classify({:error, {:down, :killed}}, _exit), do: {:failed, :killed, :killed}

  defp classify({:error, {:down, {:shutdown, {:exited, reason}}}}, exit),
    do: {:failed, exit, reason}

  defp classify({:error, {:down, reason}}, exit), do: {:failed, exit, reason}
  defp classify(result, _exit), do: result

  defp remaining(deadline), do: max(deadline - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)
end
