defmodule Support.Listener do
  @moduledoc """
  Records timestamped events from cluster members. Runs on a hidden node outside the cluster, and
  subscribes remotely.
  """
  use GenServer

  alias Support.{Beam, Net}

  @doc """
  Starts a hidden node with a listener. The options are those of `Support.Beam.start_peer/2`.
  """
  def start_node(node \\ Net.name("l"), opts \\ []) do
    no_mesh = [
      "-kernel",
      "connect_all",
      "false",
      "-kernel",
      "prevent_overlapping_partitions",
      "false"
    ]

    peer = Beam.start_peer(node, [hidden: true, args: no_mesh] ++ opts)
    {:ok, _} = Beam.start_child(peer, __MODULE__)
    peer
  end

  @doc "Records the events of the member `node` from now on."
  def listen(peer, node),
    do: :ok = Beam.on(peer, GenServer, :call, [__MODULE__, {:listen, node}, 40_000], 50_000)

  @doc """
  Returns all events so far, the oldest first: `{milliseconds, member, event}`, in the operating
  system's time.
  """
  def history(peer), do: Beam.on(peer, GenServer, :call, [__MODULE__, :history])

  @doc "Sends a request to any node from the listener's node, and returns the reply."
  def call(peer, destination, request),
    do: Beam.on(peer, GenServer, :call, [destination, request, 30_000])

  def start_link([]), do: GenServer.start_link(__MODULE__, [], name: __MODULE__)

  @impl true
  def init([]), do: {:ok, []}

  # Each member has its own subscriber, because an event does not contain its sender.
  @impl true
  def handle_call({:listen, node}, _from, history) do
    listener = self()

    subscriber =
      spawn_link(fn ->
        receive do: (:subscribed -> relay(listener, node))
      end)

    reply = GenServer.call({:tiebeam, node}, {:subscribe, subscriber}, 30_000)
    send(subscriber, :subscribed)
    {:reply, reply, history}
  end

  def handle_call(:history, _from, history), do: {:reply, Enum.reverse(history), history}

  @impl true
  def handle_info({:event, entry}, history), do: {:noreply, [entry | history]}

  defp relay(listener, node) do
    receive do
      {:tiebeam, _cluster, event} ->
        send(listener, {:event, {:os.system_time(:millisecond), node, event}})
    end

    relay(listener, node)
  end
end
