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
  # calls no runner and no child, since those may be busy with the application's code.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.Placement.Manager.State
  alias Tiebeam.Ring.{Follower, Partition}

  @type child :: {id :: term, pid, :worker | :supervisor, [module] | :dynamic}

  @doc "Replies asynchronously to `:which_children` or `:count_children`."
  @spec reply(State.t(), :which_children | :count_children, GenServer.from()) :: pid
  def reply(state, request, from) do
    children = collector(state)
    spawn(fn -> GenServer.reply(from, format(request, children.())) end)
  end

  @doc """
  Returns a child as tools must see it. While its lease is unconfirmed, it is a worker without
  modules: a suspended supervisor would block a tool, and an upgrade would resume the child.
  """
  @spec child(child, suspended? :: boolean) :: child
  def child({id, pid, _type, _modules}, true), do: {id, pid, :worker, []}
  def child(child, false), do: child

  defp collector(%{manager: manager, runners: runners, detached: detached})
       when is_dynamic_supervisor(manager),
       do: fn -> Enum.flat_map(Map.keys(runners) ++ Map.keys(detached), &ask_partition/1) end

  defp collector(%{manager: %{kind: :ring}, runners: runners, follower: follower}) do
    fn ->
      partitions = for {pid, slot} <- runners, do: {slot, pid, :worker, [Partition]}
      followers = for pid <- List.wrap(follower), do: {Follower, pid, :worker, [Follower]}
      Enum.sort(partitions) ++ followers
    end
  end

  defp collector(%{listed: listed, suspended: deadline}),
    do: fn -> for {_runner, child} <- listed, do: child(child, deadline != nil) end

  defp ask_partition(partition) do
    GenServer.call(partition, :which_children, :infinity)
  catch
    :exit, _reason -> []
  end

  defp format(:which_children, children), do: children

  defp format(:count_children, children) do
    count = length(children)
    supervisors = Enum.count(children, &match?({_id, _pid, :supervisor, _modules}, &1))
    [specs: count, active: count, supervisors: supervisors, workers: count - supervisors]
  end
end
