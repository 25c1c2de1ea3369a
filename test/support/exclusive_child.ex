defmodule Support.ExclusiveChild do
  @moduledoc """
  A `Tiebeam.DynamicSupervisor` child that detects duplicates on this machine by binding a socket,
  and logs them to a file. Hands off its score.
  """
  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  def start_link(id, port, file, score \\ 0),
    do: GenServer.start_link(__MODULE__, {id, port, file, score})

  @doc """
  Returns the specification of the child with this number. All children of a test have the same
  port and file.
  """
  def spec(id, port, file), do: %{id: id, start: {__MODULE__, :start_link, [id, port, file]}}

  @doc "Starts children sequentially, and returns the results."
  def start_all(supervisor, ids, port, file),
    do:
      for(id <- ids, do: Tiebeam.DynamicSupervisor.start_child(supervisor, spec(id, port, file)))

  @doc """
  Starts each child, immediately calls it by name, and terminates it by pid. Returns the
  termination results.
  """
  def start_and_terminate(supervisor, ids, port, file) do
    for id <- ids do
      {:ok, pid} = Tiebeam.DynamicSupervisor.start_child(supervisor, spec(id, port, file))
      0 = GenServer.call(Tiebeam.DynamicSupervisor.via(supervisor, id), :score)
      Tiebeam.DynamicSupervisor.terminate_child(supervisor, pid)
    end
  end

  @doc "Returns the score of each child that this node finds."
  def scores(supervisor, ids) do
    for id <- ids, into: %{}, do: {id, call(supervisor, id, :score)}
  end

  @doc "Adds a point to the score of each child."
  def score_all(supervisor, ids), do: for(id <- ids, do: call(supervisor, id, :add))

  defp call(supervisor, id, request) do
    GenServer.call(Tiebeam.DynamicSupervisor.via(supervisor, id), request)
  catch
    :exit, _reason -> nil
  end

  @impl Tiebeam.DynamicSupervisor
  def handoff({{id, port, file, score}, _socket}), do: [id, port, file, score]

  @impl GenServer
  def init({id, port, file, _score} = args) do
    # Each child has its own loopback address.
    case :gen_udp.open(port, ip: {127, 7, div(id, 250), rem(id, 250) + 1}) do
      {:ok, socket} ->
        {:ok, {args, socket}}

      {:error, reason} ->
        File.write!(file, "#{id} on #{node()}: #{reason}\n", [:append])
        {:stop, reason}
    end
  end

  @impl GenServer
  def handle_call(:score, _from, {{_id, _port, _file, score}, _socket} = state),
    do: {:reply, score, state}

  def handle_call(:add, _from, {{id, port, file, score}, socket}),
    do: {:reply, score + 1, {{id, port, file, score + 1}, socket}}
end
