defmodule Tiebeam.Witness.Caller do
  @moduledoc false
  # Performs the core's calls to the witness, each in its own process. The core limits their rate
  # and their duration, and ignores a reply that is late or meant for its predecessor.

  alias Tiebeam.{Native, Secret}
  alias Tiebeam.Witness.Postgres

  @typedoc "An implementation of `Tiebeam.Witness`, with its sealed config."
  @type t :: {module, Secret.t()}

  @doc "Hides the options of the `:witness` option from logs and reports. `new!/1` reads them."
  @spec seal(term) :: term
  def seal({module, options}) when not is_function(options), do: {module, Secret.seal(options)}
  def seal(other), do: other

  @doc "Validates the `:witness` option. Raises `ArgumentError`."
  @spec new!(Tiebeam.Witness.t() | nil) :: t | nil
  def new!(nil), do: nil
  def new!(module) when is_atom(module), do: new!({module, []})

  def new!({module, sealed}) when is_function(sealed, 0), do: new!({module, sealed.()})

  def new!({module, options}) do
    callbacks = [init: 1, read: 2, swap: 4]

    unless Code.ensure_loaded?(module) and
             Enum.all?(callbacks, fn {name, arity} -> function_exported?(module, name, arity) end) do
      raise ArgumentError,
            "invalid option :witness: #{inspect(module)} does not implement Tiebeam.Witness"
    end

    {module, Secret.seal(module.init(options))}
  end

  @doc "Returns the processes that the witness of `cluster` needs, and the witness that uses them."
  @spec children(t | nil, Tiebeam.name()) :: {[{module, term}], t | nil}
  def children({Postgres, sealed}, cluster) do
    {children, config} = Postgres.children(sealed.(), cluster)
    {children, {Postgres, Secret.seal(config)}}
  end

  def children(witness, _cluster), do: {[], witness}

  @doc "Starts a call. The caller receives `{:tiebeam_witness, id, reply}` unless it times out."
  @spec start(t, cluster :: String.t(), Native.witness_call()) :: :ok
  def start(witness, cluster, {:witness, id, timeout, operation}) do
    server = self()

    # The second process may be killed, also through a link that the implementation made.
    spawn(fn ->
      parent = self()

      {pid, monitor} =
        spawn_monitor(fn -> send(parent, {:reply, call(witness, cluster, operation)}) end)

      receive do
        {:reply, reply} ->
          send(server, {:tiebeam_witness, id, reply})

        {:DOWN, ^monitor, :process, _pid, reason} ->
          send(server, {:tiebeam_witness, id, failed(Exception.format_exit(reason))})
      after
        timeout -> Process.exit(pid, :kill)
      end
    end)

    :ok
  end

  defp call({module, sealed}, cluster, operation) do
    config = sealed.()

    case operation do
      :read -> read(module.read(config, cluster))
      {:swap, expected, record} -> swap(module.swap(config, cluster, expected, record))
    end
  rescue
    exception -> failed(exception)
  catch
    kind, reason -> failed(Exception.format_banner(kind, reason))
  end

  defp read(:not_found), do: :empty

  defp read({:ok, record, age} = result)
       when is_binary(record) and is_integer(age) and age >= 0 do
    # The NIF takes text, and 64 bits.
    if String.valid?(record), do: {:found, record, min(age, 2 ** 50)}, else: error(result)
  end

  defp read(other), do: error(other)

  defp swap(:ok), do: :swapped
  defp swap(:conflict), do: :conflict
  defp swap(other), do: error(other)

  defp error({:error, reason}), do: failed(reason)
  defp error(other), do: failed("invalid return value: #{inspect(other)}")

  defp failed(reason) when is_exception(reason), do: failed(Exception.message(reason))

  defp failed(reason),
    do:
      {:failed,
       if(is_binary(reason) and String.valid?(reason), do: reason, else: inspect(reason))}
end
