defmodule Tiebeam.Witness.Postgres.Connection do
  @moduledoc false
  # Owns the witness's dedicated connection, which has the settings of a running Ecto repo. It
  # opens on first use, and closes when the repo stops.
  #
  # The connection is handed out only once it has answered a probe. The database or a pooler may
  # have no room for another, and the repo's pool is then the better choice.
  #
  # The settings contain the password, so they never enter this process's state or messages.

  use GenServer

  require Logger

  @compile {:no_warn_undefined, Postgrex}

  # How long a caller waits for a probe, in milliseconds.
  @checkout_timeout 500

  # Limits connecting and the probe, in milliseconds. A silent server must not delay a reconnect.
  @timeout 4_000

  # These replace the repo's settings. A call is dropped from the queue within two intervals.
  @settings [
    pool_size: 1,
    timeout: @timeout,
    queue_target: 250,
    queue_interval: 500,
    backoff_type: :rand_exp,
    backoff_min: 500,
    backoff_max: 10_000,
    connection_listeners: [],
    show_sensitive_data_on_connection_error: false
  ]

  # - `instance` - the supervisor of the running repo.
  # - `connection` - the Postgrex process, unless the repo's settings are unavailable.
  # - `probe` - the reference of the running probe's task.
  # - `caller` - who waits for that probe. The core makes one call at a time.
  @enforce_keys [:repo]
  defstruct [:repo, :instance, :connection, :probe, :caller, ready?: false]

  @spec start_link({repo :: module, name :: atom}) :: GenServer.on_start()
  def start_link({repo, name}), do: GenServer.start_link(__MODULE__, repo, name: name)

  @doc "Returns the connection, or `nil` if the caller should use the repo's pool."
  @spec checkout(atom) :: pid | nil
  def checkout(name) do
    GenServer.call(name, :checkout, @checkout_timeout)
  catch
    :exit, _reason -> nil
  end

  @doc "Reports that a query got no answer, so that the next checkout probes the connection."
  @spec report_failure(atom) :: :ok
  def report_failure(name), do: GenServer.cast(name, :failed)

  @impl true
  def init(repo) do
    # A crash of the connection must not count against the cluster's restart intensity.
    Process.flag(:trap_exit, true)
    {:ok, %__MODULE__{repo: repo}}
  end

  @impl true
  def handle_call(:checkout, from, state) do
    case open(state) do
      state when state.ready? or state.connection == nil -> {:reply, state.connection, state}
      state -> {:noreply, %{state | probe: state.probe || probe(state.connection), caller: from}}
    end
  end

  @impl true
  def handle_cast(:failed, state), do: {:noreply, %{state | ready?: false}}

  @impl true
  def handle_info({probe, ready?}, %{probe: probe} = state) do
    GenServer.reply(state.caller, if(ready?, do: state.connection))
    {:noreply, %{state | probe: nil, caller: nil, ready?: ready?}}
  end

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, %{instance: pid} = state) do
    if state.connection, do: Process.exit(state.connection, :shutdown)
    {:noreply, %__MODULE__{repo: state.repo}}
  end

  def handle_info({:EXIT, pid, _reason}, %{connection: pid} = state),
    do: {:noreply, %__MODULE__{repo: state.repo}}

  def handle_info(_message, state), do: {:noreply, state}

  defp open(%{instance: nil, repo: repo} = state) do
    case GenServer.whereis(repo.get_dynamic_repo()) do
      nil ->
        state

      instance ->
        connection = connect(repo, settings(instance))
        Process.monitor(instance)
        %{state | instance: instance, connection: connection}
    end
  catch
    # The repo may be stopping. A crash report could show the settings.
    _kind, _reason -> state
  end

  defp open(state), do: state

  defp connect(repo, settings) do
    # A connection of its own would commit past the SQL sandbox.
    with true <- settings != nil and settings[:pool] in [nil, DBConnection.ConnectionPool],
         {:ok, connection} <- Postgrex.start_link(adapt(settings)) do
      connection
    else
      _other ->
        Logger.warning(
          "the witness shares the pool of #{inspect(repo)}, whose connection settings it cannot " <>
            "reuse; give it a :connection"
        )

        nil
    end
  end

  # A failover may leave the connection on a standby, and `disconnect_all` does not reach it.
  defp adapt(settings) do
    codes = [:read_only_sql_transaction | settings[:disconnect_on_error_codes] || []]

    settings
    |> Keyword.delete(:name)
    |> Keyword.merge([disconnect_on_error_codes: codes] ++ @settings)
  end

  # `config/0` lacks the options that were passed to the repo's `start_link/1`, and so may name
  # another database. The child specification of its pool has the settings that are in use.
  defp settings(instance) do
    Enum.find_value(Supervisor.which_children(instance), fn {id, _pid, _type, _modules} ->
      instance |> :supervisor.get_childspec(id) |> find_settings()
    end)
  end

  # Ecto nests the pool's argument in various ways, for example with `:pool_count`.
  defp find_settings({Postgrex.Protocol, [{_key, _value} | _] = settings}), do: settings
  defp find_settings([head | tail]), do: find_settings(head) || find_settings(tail)
  defp find_settings(term) when is_tuple(term), do: find_settings(Tuple.to_list(term))
  defp find_settings(term) when is_map(term), do: find_settings(Map.values(term))
  defp find_settings(_term), do: nil

  defp probe(connection), do: Task.async(fn -> answers?(connection) end).ref

  defp answers?(connection) do
    match?({:ok, _result}, Postgrex.query(connection, "SELECT 1", [], timeout: @timeout))
  catch
    _kind, _reason -> false
  end
end
