defmodule Tiebeam.Witness.Postgres do
  @create_table "CREATE TABLE tiebeam_witness " <>
                  "(cluster text PRIMARY KEY, record text NOT NULL, updated_at timestamptz NOT NULL)"

  @moduledoc """
  A `Tiebeam.Witness` in Postgres: one row per cluster identity, in this table:

  ```sql
  #{@create_table}
  ```

  It uses no session state and holds no lock between statements, so it works behind a transaction
  pooler. Its queries are not logged, and emit no Ecto telemetry event.

  A swap sets `synchronous_commit` for itself. If the server has `synchronous_standby_names`, a
  second statement confirms that the standbys have the record. That needs Postgres 11 or later.

  ## Options

  Give either `:repo` or `:connection`. Start it before the cluster, so that it stops afterwards.

  - `:repo` - an Ecto repo for the primary database. While it runs, the witness keeps one more
    connection with the same settings, and uses the repo's pool only if that one is down. A node
    can thus take over while slow queries hold the whole pool.
  - `:connection` - the name or pid of a Postgrex connection. If a pooler such as PgBouncer can run
    out of connections, give the witness one that bypasses the pooler.
  - `:prefix` - the schema of the table. By default, the search path decides.
  """

  @behaviour Tiebeam.Witness

  alias Tiebeam.Witness.Postgres.Connection

  # The package depends on neither Ecto nor Postgrex.
  @compile {:no_warn_undefined, Postgrex}

  @options [:repo, :connection, :prefix]

  # For all statements of a call, in milliseconds. Shorter than the cluster's limit, so that the
  # driver cleans up and explains the failure.
  @timeout 4_000

  # Makes the swap durable whatever the server's default is. It lasts for this transaction only.
  @durable "set_config('synchronous_commit', 'on', true) = 'on'"

  @standbys "coalesce(current_setting('synchronous_standby_names', true), '')"

  @unconfirmed "no synchronous standby has confirmed the swap; check pg_stat_replication"

  @impl true
  def init(options) do
    # The values are not shown: they may be the connection's settings.
    with [key | _] <- Keyword.keys(options) -- @options do
      known = Enum.map_join(@options, ", ", &inspect/1)
      invalid!("unknown option #{inspect(key)}; the options are #{known}")
    end

    %{target: target(options[:repo], options[:connection]), table: table(options[:prefix])}
  end

  @doc false
  # Returns the processes for the supervisor of `cluster`, and the config that uses them.
  @spec children(config, Tiebeam.name()) :: {[{module, term}], config} when config: map
  def children(config, cluster) do
    with %{target: {:repo, repo}} <- config,
         true <- function_exported?(repo, :get_dynamic_repo, 0) do
      name = :"#{cluster}.WitnessConnection"
      {[{Connection, {repo, name}}], %{config | target: {:dedicated, name, repo}}}
    else
      _other -> {[], config}
    end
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

    case query(config, sql, [cluster], deadline()) do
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
    RETURNING #{@standbys}
    """

    write(config, sql, [cluster, record])
  end

  def swap(config, cluster, expected, record) do
    sql = """
    UPDATE #{config.table} SET record = $2, updated_at = clock_timestamp()
    WHERE cluster = $1 AND record = $3 AND #{@durable}
    RETURNING #{@standbys}
    """

    write(config, sql, [cluster, record, expected])
  end

  defp write(config, sql, [cluster, record | _] = parameters) do
    deadline = deadline()

    case query(config, sql, parameters, deadline) do
      {:ok, %{rows: [[standbys]]}} when standbys != "" ->
        confirm(config, cluster, record, deadline)

      {:ok, %{num_rows: 1}} ->
        :ok

      {:ok, %{num_rows: 0}} ->
        :conflict

      {:error, reason} ->
        {:error, reason}
    end
  end

  # If the wait for a standby is cancelled, Postgres reports success, with a warning. An implicit
  # commit sends that warning after the statement's result, where Postgrex misses it. A block can
  # commit before its result, so this one rewrites the row and waits for the standbys again.
  #
  # Its notice shows that warnings get through, and that this server has the record: a pooler may
  # have switched servers. A block takes no parameters, so a swap in one would add an entry to
  # `pg_stat_statements` each time.
  defp confirm(config, cluster, record, deadline) do
    block = """
    DECLARE stored text;
    BEGIN
      SET LOCAL synchronous_commit = on;
      SET LOCAL client_min_messages = notice;
      UPDATE #{config.table} SET record = record WHERE cluster = #{literal(cluster)}
        RETURNING record INTO stored;
      RAISE NOTICE '%', stored;
      COMMIT;
    END
    """

    with {:ok, %{messages: messages}} <- query(config, "DO " <> literal(block), [], deadline) do
      cond do
        # The text of the warning depends on the server's locale.
        Enum.any?(messages, &(&1[:routine] == "SyncRepWaitForLSN")) -> {:error, @unconfirmed}
        Enum.any?(messages, &(&1[:message] == record)) -> :ok
        true -> {:error, "the record changed before a synchronous standby confirmed it"}
      end
    end
  end

  defp literal(text), do: "E'" <> String.replace(text, ["\\", "'"], &(&1 <> &1)) <> "'"

  defp deadline, do: System.monotonic_time(:millisecond) + @timeout

  defp query(config, sql, parameters, deadline) do
    timeout = deadline - System.monotonic_time(:millisecond)

    result =
      if timeout > 0,
        do: run(config.target, sql, parameters, timeout),
        else: {:error, @unconfirmed}

    with {:error, error} <- result, do: {:error, explain(error, config)}
  rescue
    error -> {:error, explain(error, config)}
  end

  defp run({:dedicated, name, repo}, sql, parameters, timeout) do
    if connection = Connection.checkout(name) do
      result = run({:connection, connection}, sql, parameters, timeout)

      with {:error, %{__struct__: DBConnection.ConnectionError}} <- result,
           do: Connection.report_failure(name)

      result
    else
      run({:repo, repo}, sql, parameters, timeout)
    end
  end

  defp run({:repo, repo}, sql, parameters, timeout),
    do: repo.query(sql, parameters, [log: false, telemetry_event: nil] ++ query_options(timeout))

  defp run({:connection, connection}, sql, parameters, timeout) do
    if GenServer.whereis(connection),
      do: Postgrex.query(connection, sql, parameters, query_options(timeout)),
      else: {:error, "the Postgrex connection #{inspect(connection)} is not running"}
  end

  # DBConnection would repeat a swap whose connection closed, which then conflicts with itself.
  defp query_options(timeout), do: [timeout: timeout, checkout_retries: 0]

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
