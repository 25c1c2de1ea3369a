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
        def handle_call({:"$tiebeam_delivery", _id, _message} = delivery, _from, state),
          do: {:reply, :ok, Tiebeam.Inbox.handle(MyApp.Cluster, delivery, state, &charge/2)}

        defp charge({:charge, customer, amount}, state),
          do: Map.update(state, customer, amount, &(&1 + amount))
      end

  Each message arrives as a call, and the reply decides what its sender does:

  | reply | result |
  |---|---|
  | `:ok` or `{:ok, result}` | the message is acknowledged |
  | `{:error, reason}` or `:error` | it was not handled, and is redelivered as a new message |
  | `{:reject, reason}` | it can never be handled: the sender logs and drops it |
  | any other, or the process exits | it is redelivered, and skipped if `handle/4` has completed |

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
  Calls `handle` with the message and the state, and returns the new state. For a duplicate,
  returns the state unchanged.
  """
  @spec handle(Tiebeam.name(), delivery, state, (message :: term, state -> state)) :: state
        when state: term
  def handle(cluster, {:"$tiebeam_delivery", {sender, copy, oldest}, message}, state, handle)
      when byte_size(sender) == 16 do
    inbox = inbox({__MODULE__, cluster})

    if Native.inbox_is_new(inbox, sender, copy, oldest) do
      state = handle.(message, state)
      Native.inbox_handled(inbox, sender, copy)
      state
    else
      state
    end
  end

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
