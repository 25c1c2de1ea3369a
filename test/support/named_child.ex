defmodule Support.NamedChild do
  @moduledoc """
  A child that registers a `:via` name of its own, and hands off what it has received.
  """
  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  def spec(cluster, id), do: %{id: id, start: {__MODULE__, :start_link, [{cluster, id}]}}

  def start_link(name, received \\ []),
    do: GenServer.start_link(__MODULE__, {name, received}, name: {:via, Tiebeam.Registry, name})

  @doc "Returns the registered process of each id, or `nil`."
  def whereis(cluster, ids), do: Map.new(ids, &{&1, Tiebeam.Registry.whereis(cluster, &1)})

  @doc "Returns the outbox messages that the child has handled, in order."
  def received(cluster, id),
    do: GenServer.call({:via, Tiebeam.Registry, {cluster, id}}, :received)

  @impl Tiebeam.DynamicSupervisor
  def handoff({name, received}), do: [name, received]

  @impl GenServer
  def init(state), do: {:ok, state}

  @impl GenServer
  def handle_call(:received, _from, {_name, received} = state),
    do: {:reply, Enum.reverse(received), state}

  def handle_call(
        {:"$tiebeam_delivery", _id, _message} = delivery,
        _from,
        {{cluster, _} = name, received}
      ),
      do: {:reply, :ok, {name, Tiebeam.Inbox.handle(cluster, delivery, received, &[&1 | &2])}}
end
