defmodule Tiebeam.Witness.Postgres do
  @create_table "CREATE TABLE tiebeam_witness " <>
                  "(cluster text PRIMARY KEY, record text NOT NULL, updated_at timestamptz NOT NULL)"

  @moduledoc """
  A `Tiebeam.Witness` in Postgres: one row per cluster identity, in this table:

  ```sql
  #{@create_table}
  ```

  Each call is one statement, without a lock or session state, so it works behind a transaction
  pooler. It is not logged, and emits no Ecto telemetry event.

  ## Options

  Give either `:repo` or `:connection`. Start it before the cluster, so that it stops afterwards.

  - `:repo` - an Ecto repo for the primary database.
  - `:connection` - the name or pid of a Postgrex connection. A dedicated one keeps the witness
    available while the repo's pool is exhausted.
  - `:prefix` - the schema of the table. By default, the search path decides.
  """

  @behaviour Tiebeam.Witness

  # The package depends on neither Ecto nor Postgrex.
  @compile {:no_warn_undefined, Postgrex}

  # Shorter than the cluster's limit, so that the driver cleans up and explains the failure.
  @timeout 4_000

  # Makes the swap durable whatever the server's default is. It lasts for this transaction only.
  @durable "set_config('synchronous_commit', 'on', true) = 'on'"

  @impl true
  def init(options) do
    # The values are not shown: they may be the connection's settings.
    with [key | _] <- Keyword.keys(options) -- [:repo, :connection, :prefix],
         do:
           invalid!("unknown option #{inspect(key)}; the options are :repo, :connection, :prefix")

    %{target: target(options[:repo], options[:connection]), table: table(options[:prefix])}
  end

  defp target(repo, nil) when is_atom(repo) and repo != nil do
    unless Code.ensure_loaded?(repo) and function_exported?(repo, :query, 3),
      do: invalid!(":repo must be an Ecto repo with an SQL adapter, got: #{inspect(repo)}")

    {:repo, repo}
  end

  defp target(nil, connection) when is_list(connection),
    do: invalid!(":connection must be the name or pid of a running Postgrex, not its options")

  defp target(nil, connection) when connection != nil do
    unless Code.ensure_loaded?(Postgrex),
      do: invalid!(":connection needs :postgrex among the dependencies")

    {:connection, connection}
  end

  defp target(_repo, _connection),
    do: invalid!("give either :repo, such as MyApp.Repo, or :connection")

  defp table(nil), do: "tiebeam_witness"

  # An identifier cannot be a parameter.
  defp table(prefix) do
    unless is_binary(prefix) and prefix =~ ~r/\A[^"\0]+\z/,
      do: invalid!(":prefix must be a schema name without quotes, got: #{inspect(prefix)}")

    ~s("#{prefix}".tiebeam_witness)
  end

  @spec invalid!(String.t()) :: no_return
  defp invalid!(text),
    do: raise(ArgumentError, "invalid options for #{inspect(__MODULE__)}: #{text}")

  @impl true
  def read(config, cluster) do
    age = "(extract(epoch FROM clock_timestamp() - updated_at) * 1000)::bigint"
    sql = "SELECT record, #{age} FROM #{config.table} WHERE cluster = $1"

    case query(config, sql, [cluster]) do
      {:ok, %{rows: [[record, age]]}} -> {:ok, record, max(age, 0)}
      {:ok, %{rows: []}} -> :not_found
      {:error, reason} -> {:error, reason}
    end
  end

  @impl true
  def swap(config, cluster, nil, record) do
    sql = """
    INSERT INTO #{config.table} (cluster, record, updated_at)
    SELECT $1::text, $2::text, clock_timestamp() WHERE #{@durable}
    ON CONFLICT (cluster) DO NOTHING
    """

    write(config, sql, [cluster, record])
  end

  def swap(config, cluster, expected, record) do
    sql = """
    UPDATE #{config.table} SET record = $2, updated_at = clock_timestamp()
    WHERE cluster = $1 AND record = $3 AND #{@durable}
    """

    write(config, sql, [cluster, record, expected])
  end

  defp write(config, sql, parameters) do
    case query(config, sql, parameters) do
      {:ok, %{num_rows: 1}} -> :ok
      {:ok, %{num_rows: 0}} -> :conflict
      {:error, reason} -> {:error, reason}
    end
  end

  defp query(config, sql, parameters) do
    with {:error, error} <- run(config.target, sql, parameters),
         do: {:error, explain(error, config)}
  rescue
    error -> {:error, explain(error, config)}
  end

  defp run({:repo, repo}, sql, parameters),
    do: repo.query(sql, parameters, timeout: @timeout, log: false, telemetry_event: nil)

  defp run({:connection, connection}, sql, parameters) do
    if GenServer.whereis(connection),
      do: Postgrex.query(connection, sql, parameters, timeout: @timeout),
      else: {:error, "the Postgrex connection #{inspect(connection)} is not running"}
  end

  defp explain(%{postgres: %{code: :undefined_table}}, %{table: table}) do
    "the table #{table} does not exist; run this migration: " <>
      String.replace(@create_table, "tiebeam_witness", table)
  end

  defp explain(%{__struct__: DBConnection.OwnershipError}, _config) do
    "the repo uses the SQL sandbox; add `config :tiebeam, standalone: true` to config/test.exs, " <>
      "which turns the witness off"
  end

  # DBConnection reports both causes alike, with advice for the second.
  defp explain(%{__struct__: DBConnection.ConnectionError, reason: :queue_timeout}, _config),
    do: "no database connection: the database is unreachable, or the pool is exhausted"

  defp explain(error, _config), do: error
end
