defmodule Tiebeam.Registry.API.Using do
  @moduledoc false
  # The functions that `use Tiebeam.Registry` generates, and their implementation.

  require Logger

  alias Tiebeam.{Raft, Registry, Table}
  alias Tiebeam.Registry.API.{Ambiguity, Options}

  @doc "Returns the code that `use Tiebeam.Registry` injects for these options."
  def define(options) do
    quote bind_quoted: [options: options] do
      {cluster, options} = Keyword.pop(options, :cluster)
      Tiebeam.Registry.API.Using.check!(cluster, options)

      @tiebeam_cluster cluster
      @tiebeam_options Keyword.put_new(options, :scope, :default)

      @doc "Registers a local process under a name. See `Tiebeam.Registry.register/5`."
      @spec register_name(Tiebeam.Registry.name(), pid) ::
              :ok | {:error, :already_registered | Tiebeam.Registry.error()}
      def register_name(name, pid),
        do: Tiebeam.Registry.API.Using.register(@tiebeam_cluster, name, pid, @tiebeam_options)

      @doc "Unregisters the name of a local process. See `Tiebeam.Registry.unregister/3`."
      @spec unregister_name(Tiebeam.Registry.name()) ::
              :ok | {:error, :not_found | Tiebeam.Registry.error()}
      def unregister_name(name),
        do:
          Tiebeam.Registry.API.Using.unregister(@tiebeam_cluster, name, @tiebeam_options[:scope])

      @doc "Returns the process registered under a name. See `Tiebeam.Registry.whereis/3`."
      @spec lookup_name(Tiebeam.Registry.name()) :: {:ok, pid} | {:error, :not_found}
      def lookup_name(name) do
        case Tiebeam.Registry.whereis(@tiebeam_cluster, name, scope: @tiebeam_options[:scope]) do
          nil -> {:error, :not_found}
          pid -> {:ok, pid}
        end
      end

      @doc "Returns a `:via` tuple, for processes that register on start."
      @spec via(Tiebeam.Registry.name()) :: {:via, Tiebeam.Registry, Tiebeam.Registry.via()}
      def via(name), do: Tiebeam.Registry.API.Using.via(@tiebeam_cluster, name, @tiebeam_options)

      @doc """
      Returns a child specification, to be listed after the cluster. It starts no process, and
      fails if the cluster is not running.
      """
      @spec child_spec(term) :: Supervisor.child_spec()
      def child_spec(_argument),
        do: %{
          id: __MODULE__,
          start: {Tiebeam.Registry, :start_own, [@tiebeam_cluster, @tiebeam_options]}
        }

      defoverridable register_name: 2, unregister_name: 1, lookup_name: 1, via: 1
    end
  end

  def check!(cluster, options) do
    unless is_atom(cluster) and cluster != nil do
      raise ArgumentError,
            "use Tiebeam.Registry needs the option :cluster, the name of a cluster, " <>
              "got: #{inspect(cluster)}"
    end

    Options.options!(options, [:scope, :on_conflict, :resolve])
  end

  def start(cluster, options) do
    Table.process(cluster)
    Ambiguity.declare_scope(cluster, options[:scope])

    # An application may have voters only in production, and must also start without them.
    with :strong <- options[:scope],
         {:error, {:no_group, hint}} <- Raft.check_configured(cluster) do
      Logger.warning(
        "#{inspect(cluster)}: the :strong scope is unavailable on this node: #{hint}"
      )
    end

    :ignore
  end

  def via(cluster, name, options) do
    case Keyword.pop!(options, :scope) do
      {scope, []} -> {:via, Registry, {cluster, scope, name, nil}}
      {scope, options} -> {:via, Registry, {cluster, scope, name, nil, options}}
    end
  end

  def register(cluster, name, pid, options) do
    with {:error, {:taken, _holder}} <- Registry.register(cluster, name, pid, nil, options),
         do: {:error, :already_registered}
  end

  def unregister(cluster, name, scope) do
    with {:error, :unknown} <- Registry.unregister(cluster, name, scope: scope),
         do: {:error, :not_found}
  end
end
