defmodule Tiebeam.Inbox do
  @moduledoc """
  Receives the messages of a `Tiebeam.Outbox`, each once, although some are sent again.

      defmodule MyApp.Billing do
        use GenServer

        def start_link(_), do: GenServer.start_link(__MODULE__, nil, name: {:via, Tiebeam.Registry, {MyApp.Cluster, "billing"}})

        @impl true
        def init(_), do: {:ok, %{}}

        @impl true
        def handle_call({:"$tiebeam_delivery", _id, _message} = delivery, _from, state),
          do: {:reply, :ok, Tiebeam.Inbox.handle(MyApp.Cluster, delivery, state, &charge/2)}

        defp charge({:charge, customer, amount}, state), do: Map.update(state, customer, amount, &(&1 + amount))
      end

  A message is a call, and the reply `:ok` tells the sender that it was handled. With any other reply the sender gives it up, and logs the
  reply. If the process ends before it replies, the message comes again, after pauses that grow from a second to a minute.

  This node remembers which messages its processes have handled, also for their successors, and when the cluster's child starts again. It
  remembers a million messages, of 4,096 senders.
  """

  alias Tiebeam.Native

  @typedoc "A message of an outbox, as `c:GenServer.handle_call/3` gets it."
  @type delivery ::
          {:"$tiebeam_delivery",
           {sender :: binary, copy :: non_neg_integer, oldest :: non_neg_integer}, term}

  @doc "Returns the state that `handle` returns for the message and the present state; the present state if the message was handled before."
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

  # The inbox is no part of the cluster's tables, because a receiver may still have messages in its mailbox when these are gone. The first
  # receiver makes it, and the first one after an upgrade that brought another native library; the lock is for those that come together.
  defp inbox(key) do
    with nil <- present(key) do
      make = fn -> present(key) || tap(Native.inbox_new(), &:persistent_term.put(key, &1)) end
      :global.trans({key, self()}, make, [node()])
    end
  end

  defp present(key) do
    inbox = :persistent_term.get(key, nil)
    if inbox && Native.current?(inbox), do: inbox
  end
end
