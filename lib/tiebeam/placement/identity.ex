defmodule Tiebeam.Placement.Identity do
  @moduledoc false
  # Lets a placed process recognize itself before callers can find it: in `init/1`, and in the
  # `handle_continue/2` that follows. Its runner, which is its parent, keeps the record.

  alias Tiebeam.Descendants

  @typedoc "A cluster, the kind and name of the work, and for a supervisor the child's id."
  @type t ::
          {Tiebeam.name(), :pool | :singleton, name :: term}
          | {Tiebeam.name(), :dynamic_supervisor, name :: term, id :: term}

  @doc "Runs a start function in a runner."
  @spec start(t, (-> result)) :: result when result: term
  def start(identity, start) do
    {:links, earlier} = Process.info(self(), :links)
    Process.put(__MODULE__, {identity, {:starting, earlier}})
    result = start.()
    Process.put(__MODULE__, {identity, with({:ok, pid} <- result, do: pid)})
    result
  end

  @doc "Returns the caller as a `t:Tiebeam.Placement.Gate.Caller.target/0` if it is this process."
  @spec find(t) :: {pid, nil} | nil
  def find(identity) do
    with {:parent, parent} when is_pid(parent) and node(parent) == node() <-
           Process.info(self(), :parent),
         {^identity, child} <- Descendants.dictionary_value(parent, __MODULE__),
         true <- child?(child, parent),
         do: {self(), nil},
         else: (_other -> nil)
  end

  # The runner may have started other processes too, whose calls can wait for the child.
  defp child?({:starting, earlier}, runner) do
    {:links, links} = Process.info(self(), :links)
    runner in links and self() not in earlier and Process.get(:"$callers") == nil
  end

  defp child?(child, _runner), do: child == self()
end
