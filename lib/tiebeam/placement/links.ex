defmodule Tiebeam.Placement.Links do
  @moduledoc false
  # Tiebeam stops a moving child with `:shutdown`, and links spread that reason to other children,
  # for which it would mean that they have finished. Their runners are therefore warned first,
  # with `{:link_warning, milliseconds}`, on whichever node they are.

  alias Tiebeam.Descendants
  alias Tiebeam.Placement.Runner

  # How long another node has to warn its children, in milliseconds.
  @timeout 1_000

  @doc "Returns the processes that are linked to the caller's child or to its descendants."
  @spec outside(pid) :: [pid]
  def outside(child) do
    family = [child | Descendants.linked(child)]
    Enum.uniq(Descendants.inspect_each(family, &links/1)) -- [self() | family]
  end

  @doc "Warns the children on all nodes to which an exit of `pids` would spread."
  @spec warn_all([pid], milliseconds :: non_neg_integer, seen :: [pid]) :: :ok
  def warn_all(pids, duration, seen \\ [])
  def warn_all([], _duration, _seen), do: :ok

  def warn_all(pids, duration, seen) do
    found = for {node, pids} <- Enum.group_by(pids, &node/1), do: warn(node, pids, duration)
    seen = pids ++ seen
    warn_all(Enum.uniq(List.flatten(found)) -- seen, duration, seen)
  end

  defp warn(node, pids, duration) do
    Enum.filter(:erpc.call(node, __MODULE__, :warn, [pids, duration], @timeout), &is_pid/1)
  catch
    # The node is unreachable, or is a Rust node without children.
    _kind, _reason -> []
  end

  @doc """
  Warns the local children to which an exit of `pids` would spread, and returns the remote
  processes that it would reach. Rust nodes export and call this function too.
  """
  @spec warn([pid], milliseconds :: non_neg_integer) :: [pid]
  def warn(pids, duration) do
    {runners, remote} = spread(pids)
    for runner <- runners, do: send(runner, {:link_warning, duration})
    remote
  end

  @doc "Returns whether the exit of the caller's child would reach another child, or leave this node."
  @spec may_reach_child?(pid) :: boolean
  def may_reach_child?(child) do
    {runners, remote} = child |> outside() |> spread()
    runners -- [self()] != [] or remote != []
  end

  # Returns the runners of the local children that an exit of `pids` reaches, and the remote pids.
  defp spread(pids) do
    {runners, seen} = visit(pids, [], %{})
    {Enum.uniq(runners), seen |> Map.keys() |> Enum.filter(&(node(&1) != node()))}
  end

  defp visit([], runners, seen), do: {runners, seen}

  defp visit([pid | rest], runners, seen) do
    {found, next} =
      with false <- is_map_key(seen, pid) or node(pid) != node(),
           [parent: parent, trap_exit: traps?] <- Process.info(pid, [:parent, :trap_exit]),
           # A child that traps exits may still stop with the reason that it receives.
           true <- not traps? or Runner.runner?(parent) do
        Enum.split_with(links(pid), &Runner.runner?/1)
      else
        _stops_here -> {[], []}
      end

    visit(next ++ rest, found ++ runners, Map.put(seen, pid, true))
  end

  defp links(pid) do
    for {:links, links} <- [node(pid) == node() and Process.info(pid, :links)],
        link when is_pid(link) <- links,
        do: link
  end
end
