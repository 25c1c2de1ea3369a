defmodule Support.Chaos.Cart do
  @moduledoc """
  A child that starts on demand, takes writes and finishes, and the users who do that.

  An id is `{restart, :handoff | :plain, number}`, and a state is `{life, writes}`. Each start is
  recorded on its node.
  """
  use GenServer

  @behaviour Tiebeam.DynamicSupervisor

  alias Tiebeam.DynamicSupervisor

  @timeout 60_000

  @doc "The specification of the process that records a node's starts."
  def recorder,
    do: %{id: :starts, start: {Agent, :start_link, [List, :wrap, [nil], [name: __MODULE__]]}}

  @doc "Returns and forgets this node's starts, as `{id, state}`."
  def take_starts, do: Agent.get_and_update(__MODULE__, &{&1, []})

  @doc "Runs each id's operations in order, and returns its history of `{operation, result}`."
  def play(supervisor, scripts) do
    run = fn {id, script} ->
      {id, for(step <- script, do: {step, request(supervisor, id, step)})}
    end

    scripts |> Enum.map(&Task.async(fn -> run.(&1) end)) |> Task.await_many(:infinity)
  end

  defp request(_supervisor, _id, {:think, milliseconds}), do: Process.sleep(milliseconds)

  defp request(supervisor, id, :terminate),
    do: DynamicSupervisor.terminate_child(supervisor, id, @timeout)

  defp request(supervisor, {restart, kind, _number} = id, {:write, life}) do
    start =
      case kind do
        :handoff -> {__MODULE__, :start_link, [{id, {life, 0}}]}
        :plain -> {GenServer, :start_link, [__MODULE__, {id, {life, 0}}]}
      end

    child = %{id: id, start: start, restart: restart}
    DynamicSupervisor.call(supervisor, id, :write, start: child, timeout: @timeout)
  end

  defp request(supervisor, id, request),
    do: DynamicSupervisor.call(supervisor, id, request, @timeout)

  def start_link(cart), do: GenServer.start_link(__MODULE__, cart)

  @impl DynamicSupervisor
  def handoff(cart), do: [cart]

  @impl GenServer
  def init(cart) do
    Agent.update(__MODULE__, &[cart | &1], @timeout)
    {:ok, cart}
  end

  @impl GenServer
  def handle_call(:read, _from, {_id, state} = cart), do: {:reply, state, cart}
  def handle_call(:finish, _from, {_id, state} = cart), do: {:stop, :normal, state, cart}

  def handle_call(:write, _from, {id, {life, writes}}),
    do: {:reply, {life, writes + 1}, {id, {life, writes + 1}}}
end
