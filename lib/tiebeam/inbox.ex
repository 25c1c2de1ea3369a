defmodule Tiebeam.Inbox do
  @moduledoc """
  Deduplicates the messages from a `Tiebeam.Outbox`, so that each is handled once despite
  redelivery.

      defmodule MyApp.Billing do
        use GenServer

        def start_link(_),
          do:
            GenServer.start_link(__MODULE__, nil,
              name: {:via, Tiebeam.Registry, {MyApp.Cluster, "billing"}}
            )

        @impl true
        def init(_), do: {:ok, %{}}

        @impl true
        def handle_call({:"$tiebeam_delivery", _id, _message} = delivery, _from, totals) do
          case Tiebeam.Inbox.handle(MyApp.Cluster, delivery, totals, &charge/2) do
            {:error, _reason} = error -> {:reply, error, totals}
            totals -> {:reply, :ok, totals}
          end
        end

        defp charge({:charge, customer, amount}, totals) do
          with :ok <- MyApp.Payments.charge(customer, amount),
               do: Map.update(totals, customer, amount, &(&1 + amount))
        end
      end

  Each message arrives as a call, and the reply decides what its sender does:

  | reply | result |
  |---|---|
  | `:ok` or `{:ok, result}` | the message is acknowledged |
  | `{:error, reason}` or `:error` | it was not handled, and is redelivered |
  | `{:reject, reason}` | it can never be handled: the sender logs and drops it |
  | any other, or the process exits | it is redelivered, and skipped if `handle/4` has succeeded |

  Redeliveries have a backoff of one second to one minute.

  Handled messages are recorded per node, so the record survives restarts of the receiver and of
  the cluster's child. It holds up to one million messages from 4,096 senders.
  """

  alias Tiebeam.Native

  @typedoc "An outbox message, as received by `c:GenServer.handle_call/3`."
  @type delivery ::
          {:"$tiebeam_delivery",
           {sender :: binary, copy :: non_neg_integer, oldest :: non_neg_integer}, term}

  @doc """
  Calls `handle` with the message and the state, and returns its result: the new state, or
  `{:reply, reply, state}`. For a duplicate, returns the state unchanged, as `{:reply, :ok, state}`
  if the function's last success had that form.

  Only a success is recorded, so a message that failed is handled again even if the reply to its
  sender is lost. `handle` reports a failure by raising, or by returning the reply for it, such as
  `{:error, reason}` or `{:reject, reason}`. A failure may come with a state, as `{reply, state}` or
  `{:reply, reply, state}`.
  """
  @spec handle(Tiebeam.name(), delivery, state, (message :: term, state -> result)) ::
          state | result
        when state: term, result: term
  def handle(cluster, {:"$tiebeam_delivery", {sender, copy, oldest}, message}, state, handle)
      when byte_size(sender) == 16 do
    inbox = inbox({__MODULE__, cluster})

    if Native.inbox_is_new(inbox, sender, copy, oldest) do
      result = handle.(message, state)

      unless failure?(result) do
        record_form(handle, reply?(result))
        Native.inbox_handled(inbox, sender, copy)
      end

      result
    else
      if replies?(handle) and not reply?(state), do: {:reply, :ok, state}, else: state
    end
  end

  defp reply?(term), do: is_tuple(term) and tuple_size(term) > 2 and elem(term, 0) == :reply

  # Like the inbox, this record outlives the receiver.
  defp record_form(handle, reply?) do
    if replies?(handle) != reply?, do: :persistent_term.put(form_key(handle), reply?)
  end

  defp replies?(handle), do: :persistent_term.get(form_key(handle), false)

  defp form_key(handle),
    do: {__MODULE__, Function.info(handle, :module), Function.info(handle, :name)}

  # Mistaking a state for a failure costs at most a duplicate, whereas the reverse loses a message.
  defp failure?(result) when elem(result, 0) == :reply and tuple_size(result) > 2,
    do: failure?(elem(result, 1))

  defp failure?(result) when tuple_size(result) > 1, do: failure?(elem(result, 0))
  defp failure?(result), do: result in [:error, :reject]

  # The inbox lives outside the cluster's tables, because a receiver may still have messages in
  # its mailbox after they are gone. It is created on first use. The lock serializes creation.
  defp inbox(key) do
    with nil <- lookup(key) do
      create = fn -> lookup(key) || tap(Native.inbox_new(), &:persistent_term.put(key, &1)) end
      :global.trans({key, self()}, create, [node()])
    end
  end

  defp lookup(key), do: :persistent_term.get(key, nil)
end
