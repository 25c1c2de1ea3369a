defmodule Tiebeam.Placement.Manager.Requests do
  @moduledoc false
  # Tracks the calls that a manager has forwarded to its runners. Callers monitor only the
  # manager, so it replies for a runner that exits, and sends all replies before it exits itself.

  import Tiebeam.OTP, only: :macros

  # Maximum number of unanswered calls per runner. Further callers are told to retry.
  @max_pending 100_000

  # `senders` has the monitors of the processes that are sending a reply to another node.
  defstruct pending: %{}, senders: %{}, next: 0

  @type t :: %__MODULE__{
          pending: %{pid => %{non_neg_integer => GenServer.from()}},
          senders: %{reference => true},
          next: non_neg_integer
        }

  @doc "Forwards a call. The reply arrives as `{{:reply, runner, number}, reply}`."
  @spec forward(t, runner :: pid, request :: term, GenServer.from()) :: t
  def forward(%{pending: pending, next: number} = requests, runner, request, from) do
    calls = Map.get(pending, runner, %{})

    if map_size(calls) < @max_pending do
      send(runner, gen_call({self(), {:reply, runner, number}}, request))
      calls = Map.put(calls, number, from)
      %{requests | pending: Map.put(pending, runner, calls), next: number + 1}
    else
      refuse(requests, from, nil)
    end
  end

  @doc "Refuses the calls in the mailbox of the calling runner, which is about to exit."
  @spec refuse_queued() :: :ok
  def refuse_queued do
    receive do
      gen_call(from, {:ring_call, _slot, _key, _request}) ->
        GenServer.reply(from, {:error, {:not_owner, nil}})
        refuse_queued()
    after
      0 -> :ok
    end
  end

  @doc "Passes a runner's reply on to the caller."
  @spec complete(t, runner :: pid, non_neg_integer, reply :: term) :: t
  def complete(%{pending: pending} = requests, runner, number, reply) do
    case pending do
      %{^runner => %{^number => from} = calls} ->
        pending = %{pending | runner => Map.delete(calls, number)}
        reply(%{requests | pending: pending}, from, reply)

      _already_replied ->
        requests
    end
  end

  @doc """
  Replies to the calls of a runner that exited. A `:serial` runner can have started only the
  oldest one, so the others are retried.
  """
  @spec fail(t, runner :: pid, :serial | :concurrent, text :: String.t()) :: t
  def fail(requests, runner, order, text) do
    {calls, pending} = Map.pop(requests.pending, runner, %{})
    callers = for {_number, from} <- Enum.sort(calls), do: from
    {started, queued} = if order == :serial, do: Enum.split(callers, 1), else: {callers, []}
    requests = Enum.reduce(queued, %{requests | pending: pending}, &refuse(&2, &1, nil))
    Enum.reduce(started, requests, &reply(&2, &1, {:error, {:failed, text}}))
  end

  @doc "Tells a caller that its call was not handled, so that it looks up the owner again."
  @spec refuse(t, GenServer.from(), owner :: node | nil) :: t
  def refuse(requests, from, owner), do: reply(requests, from, {:error, {:not_owner, owner}})

  @doc "Replies without blocking on a busy connection. Pass `:DOWN` monitors to `sent/2`."
  @spec reply(t, GenServer.from(), reply :: term) :: t
  def reply(requests, {caller, _tag} = from, reply) when node(caller) == node() do
    GenServer.reply(from, reply)
    requests
  end

  def reply(requests, from, reply) do
    {_sender, monitor} = spawn_monitor(GenServer, :reply, [from, reply])
    %{requests | senders: Map.put(requests.senders, monitor, true)}
  end

  @spec sent(t, monitor :: reference) :: t
  def sent(requests, monitor), do: %{requests | senders: Map.delete(requests.senders, monitor)}

  @doc "Returns whether the manager's exit signal could overtake a reply."
  @spec sending?(t) :: boolean
  def sending?(requests), do: requests.senders != %{}
end
