defmodule Tiebeam.DynamicSupervisor.Writer do
  @moduledoc false
  # A partition's queue of writes to its store. They run in order, each in a linked process, so
  # the partition never waits for the cluster. Changes of handed-off states are batched.

  alias Tiebeam.DynamicSupervisor.{Child, Names, Store}
  alias Tiebeam.Registry

  # Retry delay for writes that must not be lost, in milliseconds.
  @retry 100

  @enforce_keys [:store, :place]
  defstruct @enforce_keys ++ [:running, queue: :queue.new(), save: %{}, drop: %{}]

  @type write ::
          {:create, Child.t(), {pid, metadata :: term}}
          | {:update, Child.t()}
          | {:terminate | :delete | :give_up, Registry.name()}
          | {:states, save :: Store.states(), drop :: Store.states()}

  @type t :: %__MODULE__{
          store: module,
          place: Store.place(),
          running: {pid, write} | nil,
          queue: :queue.queue(write),
          save: Store.states(),
          drop: Store.states()
        }

  @spec push(t, write) :: t
  def push(writer, write), do: %{writer | queue: :queue.in(write, writer.queue)}

  @doc "Stores a state for the partition's next owner."
  @spec save_state(t, Registry.name(), Store.state()) :: t
  def save_state(writer, id, state), do: %{writer | save: Map.put(writer.save, id, state)}

  @doc "Removes a state that has been used or is obsolete."
  @spec drop_state(t, Registry.name(), Store.state() | nil) :: t
  def drop_state(writer, _id, nil), do: writer
  def drop_state(writer, id, state), do: %{writer | drop: Map.put(writer.drop, id, state)}

  @doc """
  Begins the next write unless one is running. Its process exits with `{:shutdown, result}`.
  """
  @spec run(t) :: t
  def run(%{running: nil, save: save, drop: drop} = writer) when save != %{} or drop != %{},
    do: begin(%{writer | save: %{}, drop: %{}}, {:states, save, drop})

  def run(%{running: nil} = writer) do
    case :queue.out(writer.queue) do
      {{:value, write}, queue} -> begin(%{writer | queue: queue}, write)
      {:empty, _queue} -> writer
    end
  end

  def run(writer), do: writer

  @doc "Returns all writes that are not done."
  @spec pending(t) :: [write]
  def pending(writer) do
    running = for {_pid, write} <- [writer.running], do: write
    running ++ [{:states, writer.save, writer.drop} | :queue.to_list(writer.queue)]
  end

  @dialyzer {:no_return, begin: 2}
  defp begin(%{store: store, place: place} = writer, write) do
    pid = spawn_link(fn -> exit({:shutdown, perform(store, place, write)}) end)
    %{writer | running: {pid, write}}
  end

  # Register first, so that the name replicates while the child is being stored.
  defp perform(store, place, {:create, child, process}) do
    unless Names.register(store, place, child.id, process),
      do: Names.register_later(store, place, child.id, process)

    store.put(place, child)
  end

  defp perform(store, place, {:update, child}), do: store.update(place, child)
  defp perform(store, place, {:terminate, id}), do: store.delete(place, id)
  defp perform(store, place, {:delete, id}), do: persist(fn -> store.delete(place, id) end)
  defp perform(store, place, {:give_up, id}), do: persist(fn -> store.give_up(place, id) end)

  defp perform(store, place, {:states, save, drop}) do
    if drop != %{}, do: persist(fn -> store.drop_states(place, drop) end)
    if save != %{}, do: persist(fn -> store.save_states(place, save) end), else: :ok
  end

  # Retries a write until it succeeds, fails permanently, or the partition exits.
  defp persist(write) do
    case write.() do
      {:error, reason} when elem(reason, 0) in [:full, :too_long, :unreached] ->
        {:error, reason}

      {:error, _reason} ->
        Process.sleep(@retry)
        persist(write)

      :ok ->
        :ok
    end
  end
end
