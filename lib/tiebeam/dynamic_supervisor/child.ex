defmodule Tiebeam.DynamicSupervisor.Child do
  @moduledoc false
  # A child of a `Tiebeam.DynamicSupervisor`, as a value: what the cluster keeps of it, and when it is started again.

  alias Tiebeam.Registry

  # The pause before a child is started again that has just ended for the second time, in milliseconds. A cause outside the child, such as
  # a database that restarts, may be gone then.
  @pause 1_000

  @enforce_keys [:id, :start]
  defstruct @enforce_keys ++ [restart: :permanent, shutdown: 5_000, type: :worker, modules: [], born: nil]

  @typedoc "A child that a factory of Rust nodes makes from an argument."
  @type factory :: {:factory, name :: String.t(), argument :: term}

  @typedoc "The specification, with the defaults of `Supervisor`. `born` is that of `Tiebeam.DynamicSupervisor.Versions`, if that keeps it."
  @type t :: %__MODULE__{
          id: Registry.name(),
          start: {module, atom, [term]} | factory,
          restart: :permanent | :transient | :temporary,
          shutdown: timeout | :brutal_kill,
          type: :worker | :supervisor,
          modules: [module] | :dynamic,
          born: integer | nil
        }

  @doc "Returns the child for a specification. Raises `ArgumentError` if it is invalid."
  @spec new!(Tiebeam.DynamicSupervisor.child()) :: t
  def new!(child) do
    spec =
      if match?(%{start: {:factory, _name, _argument}}, child),
        do: child,
        else: Supervisor.child_spec(child, [])

    case spec |> with_defaults() |> parse() do
      {:ok, child} ->
        child

      :error ->
        raise ArgumentError,
              "expected a child specification as for Supervisor.child_spec/2, got: #{inspect(spec)}"
    end
  end

  defp with_defaults(%{type: :supervisor} = spec), do: Map.merge(%{shutdown: :infinity}, modules(spec))
  defp with_defaults(spec), do: modules(spec)

  defp modules(%{modules: _modules} = spec), do: spec
  defp modules(%{start: {:factory, _name, _argument}} = spec), do: spec
  defp modules(%{start: {module, _function, _arguments}} = spec), do: Map.put(spec, :modules, [module])
  defp modules(spec), do: spec

  @doc "Returns the child that another node describes. Keys of later releases are ignored."
  @spec parse(term) :: {:ok, t} | :error
  def parse(%{id: _id, start: start} = spec) do
    child = struct(__MODULE__, spec)
    if start?(start) and rules?(child), do: {:ok, child}, else: :error
  end

  def parse(%{key: id} = spec), do: parse(Map.put(spec, :id, id))
  def parse(_other), do: :error

  @doc """
  Returns the description for other nodes. An id that the first releases cannot store goes under
  `:key`, so that they refuse or skip the child instead of crashing its partition.
  """
  @spec describe(t) :: map
  def describe(%__MODULE__{id: id} = child) do
    fields = child |> Map.from_struct() |> Map.drop([:born, :id])
    Map.put(fields, if(Tiebeam.Registry.Name.legacy?(id), do: :id, else: :key), id)
  end

  defp start?({:factory, name, _argument}) when is_binary(name), do: true

  defp start?({module, function, arguments}),
    do: is_atom(module) and is_atom(function) and is_list(arguments)

  defp start?(_start), do: false

  defp rules?(%{restart: restart, shutdown: shutdown, type: type, modules: modules}) do
    restart in [:permanent, :transient, :temporary] and type in [:worker, :supervisor] and
      (shutdown in [:infinity, :brutal_kill] or (is_integer(shutdown) and shutdown >= 0)) and
      (modules == :dynamic or is_list(modules))
  end

  @doc "Returns the specification for the supervisor of a node, which never restarts a child by itself."
  @spec local_spec(t, arguments :: [term] | nil) :: Supervisor.child_spec()
  def local_spec(%__MODULE__{start: {module, function, arguments}} = child, handed) do
    %{
      id: child.id,
      start: {module, function, handed || arguments},
      restart: :temporary,
      shutdown: child.shutdown,
      type: child.type,
      modules: child.modules
    }
  end

  @doc "Returns whether this node has the start function of a child. A BEAM node has no factories."
  @spec code?(t) :: boolean
  def code?(%{start: {:factory, _name, _argument}}), do: false

  def code?(%{start: {module, function, arguments}}),
    do: Code.ensure_loaded?(module) and function_exported?(module, function, length(arguments))

  @doc "Returns whether a child that ended must be started again."
  @spec restart?(t, reason :: term) :: boolean
  def restart?(%{restart: :permanent}, _reason), do: true
  def restart?(%{restart: :temporary}, _reason), do: false
  def restart?(_child, reason) when reason in [:normal, :shutdown], do: false
  def restart?(_child, {:shutdown, _reason}), do: false
  def restart?(_child, _reason), do: true

  @doc """
  Decides about a child that has to be started again at `now`, in milliseconds. `restarts` has the times of its last restarts. Returns the
  pause before the next start, or `:give_up`.
  """
  @spec again(
          restarts :: [integer],
          now :: integer,
          max_restarts :: non_neg_integer,
          max_seconds :: pos_integer
        ) ::
          {pause :: non_neg_integer, restarts :: [integer]} | :give_up
  def again(restarts, now, max_restarts, max_seconds) do
    recent = Enum.take_while(restarts, &(&1 > now - 1_000 * max_seconds))

    cond do
      length(recent) >= max_restarts -> :give_up
      recent == [] -> {0, [now]}
      true -> {@pause, [now | recent]}
    end
  end

  @doc "Returns the module whose `handoff/1` hands over the state of a child, or `nil`."
  @spec handoff(t) :: module | nil
  def handoff(%{start: {module, _function, _arguments}}) do
    with true <- Code.ensure_loaded?(module),
         behaviours = for({:behaviour, behaviours} <- module.module_info(:attributes), do: behaviours),
         true <- Tiebeam.DynamicSupervisor in List.flatten(behaviours),
         do: module,
         else: (_ -> nil)
  end
end
