defmodule Tiebeam.Placement.Manager.Tree do
  @moduledoc false
  # Answers what tools ask of a supervisor, such as LiveDashboard and `:release_handler`.
  #
  # | manager of a | local children |
  # |---|---|
  # | singleton or pool | the child, once it has started |
  # | ring | each partition, by its number, and the follower |
  # | dynamic supervisor | the children of its partitions that have started |
  #
  # A separate process collects them, because the manager may have to stop work at any moment. It
  # calls no child, since that may be busy with the application's code. Only `:which_children` waits
  # for those that are starting: see `Tiebeam.Placement.Manager.Starts`.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.Placement.Manager.{Starts, State}
  alias Tiebeam.Ring.Follower

  @type child :: {id :: term, pid, :worker | :supervisor, [module] | :dynamic}

  @type entry :: child | {:starting, runner :: pid}

  @typedoc "`:started_children` is `:which_children` without the wait."
  @type request :: :which_children | :started_children | :count_children

  @doc "Replies asynchronously."
  @spec reply(State.t(), request, GenServer.from()) :: pid
  def reply(state, request, from) do
    {manager, collect} = {self(), collector(state)}

    spawn(fn ->
      {starting, children} = Enum.split_with(collect.(), &match?({:starting, _runner}, &1))

      if request == :which_children and starting != [] do
        Starts.await(Keyword.values(starting), elem(from, 0))
        GenServer.reply(from, ask(manager, :started_children))
      else
        GenServer.reply(from, format(request, children))
      end
    end)
  end

  @doc """
  Returns a child as tools must see it. While its lease is unconfirmed, it is a worker without
  modules: a suspended supervisor would block a tool, and an upgrade would resume the child.
  """
  @spec child(child, suspended? :: boolean) :: child
  def child({id, pid, _type, _modules}, true), do: {id, pid, :worker, []}
  def child(child, false), do: child

  defp collector(%{manager: manager, runners: runners, detached: detached})
       when is_dynamic_supervisor(manager) do
    fn -> Enum.flat_map(Map.keys(runners) ++ Map.keys(detached), &ask(&1, :which_children)) end
  end

  defp collector(%{manager: %{kind: :ring} = ring, runners: runners, follower: follower}) do
    fn ->
      partitions = for {pid, slot} <- runners, do: {slot, pid, :worker, [ring.handler]}
      followers = for pid <- List.wrap(follower), do: {Follower, pid, :worker, [ring.handler]}
      Enum.sort(partitions) ++ followers
    end
  end

  defp collector(%{runners: runners, children: started, listed: listed, suspended: deadline}) do
    fn ->
      starting = for {pid, _slot} <- runners, not is_map_key(started, pid), do: {:starting, pid}
      starting ++ for {_runner, child} <- listed, do: child(child, deadline != nil)
    end
  end

  defp ask(server, request) do
    GenServer.call(server, request, :infinity)
  catch
    :exit, _reason -> []
  end

  defp format(:count_children, children) do
    count = length(children)
    supervisors = Enum.count(children, &match?({_id, _pid, :supervisor, _modules}, &1))
    [specs: count, active: count, supervisors: supervisors, workers: count - supervisors]
  end

  defp format(_request, children), do: children
end
