# The witness's dedicated connection, with the real Ecto and Postgres.
defmodule Tiebeam.Witness.RepoTest do
  use Support.NodeCase

  import Support.Witnessed
  import Tiebeam.Test, only: [call: 4, kill_node: 1, stop_node: 1]

  alias Support.Postgres, as: Server
  alias Support.{Repo, Scratch}
  alias Tiebeam.Witness.Postgres

  @moduletag :full
  @moduletag skip: Repo.skip()

  setup_all do
    %{node: Repo.compile()}
  end

  setup context do
    server = Server.start()
    Server.create_witness_table(server)
    witness = {Postgres, repo: Test.Repo}
    %{server: server, options: [witness: witness, session_ttl: 1_000, node: context.node]}
  end

  defp count(server, condition) do
    [[count]] =
      Server.rows(server, """
      SELECT count(*) FROM pg_stat_activity
      WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND #{condition}
      """)

    count
  end

  defp await_connections(server, count), do: eventually(fn -> count(server, "true") == count end)

  # The pool drops a query that waits too long, so this repeats them.
  defp exhaust_pool(server, node, size) do
    eventually(fn ->
      Repo.start_slow_query(node)
      count(server, "wait_event = 'PgSleep'") == size
    end)
  end

  defp await_renewal(server) do
    read = fn -> Server.rows(server, "SELECT record FROM tiebeam_witness") end
    before = read.()
    eventually(fn -> read.() != before end)
  end

  defp record_log(node) do
    path = Scratch.file()
    config = %{config: %{file: to_charlist(path)}}
    :ok = call(node, :logger, :add_handler, [:file, :logger_std_h, config])
    :ok = call(node, :logger, :set_primary_config, [:level, :warning])
    path
  end

  test "a node takes over while slow queries hold its whole pool", %{server: server} = context do
    a = Repo.start(start(context.options), server)
    before = await_owner(a)
    b = Repo.start(start([join: [a.node]] ++ context.options), server)
    await_pair([a, b])

    exhaust_pool(server, b, 2)
    kill_node(a)
    assert await_owner(b) > before
    assert count(server, "wait_event = 'PgSleep'") == 2
  end

  test "the connection follows the running repo, and not its config", context do
    %{server: server} = context
    Server.rows(server, "CREATE SCHEMA ops")
    Server.rows(server, "ALTER TABLE tiebeam_witness SET SCHEMA ops")
    node = start(context.options)
    call(node, Application, :put_env, [:test, Test.Repo, [database: "template1"]])
    eventually(fn -> (health(node).witness.error || "") =~ "not started" end)

    after_connect = {Postgrex, :query!, ["SET search_path = ops", []]}
    Repo.start(node, server, after_connect: after_connect)
    exhaust_pool(server, node, 2)
    await_owner(node)

    Repo.stop(node)
    await_connections(server, 0)

    Server.rows(server, "ALTER TABLE ops.tiebeam_witness SET SCHEMA public")
    Repo.start(node, server, pool_count: 2, pool_size: 1)
    exhaust_pool(server, node, 2)
    await_renewal(server)
    await_connections(server, 3)
  end

  test "the connection recovers from a crash of the server, and signs off", context do
    node = Repo.start(start([witness_timeout: 3_600_000] ++ context.options), context.server)
    await_owner(node)
    Server.crash(context.server)
    eventually(fn -> health(node).witness.state == :unavailable end)

    server = Server.restart(context.server)
    exhaust_pool(server, node, 2)
    await_renewal(server)

    :ok =
      call(node, Supervisor, :terminate_child, [Tiebeam.Test.Supervisor, {Tiebeam, Test.Cluster}])

    await_connections(server, 2)
    stop_node(node)
    await_owner(Repo.start(start(context.options), server))
  end

  test "the pool serves if the database refuses another connection", context do
    %{server: server} = context
    Server.rows(server, "CREATE ROLE app LOGIN CONNECTION LIMIT 2")
    Server.rows(server, "GRANT ALL ON tiebeam_witness TO app")
    node = Tiebeam.Test.start_node(context.node)
    log = record_log(node)
    Repo.start(node, server, username: "app", show_sensitive_data_on_connection_error: true)
    await_connections(server, 2)

    options = [name: Test.Cluster, expect: 1, witness: context.options[:witness]]
    Tiebeam.Test.start_child(node, {Tiebeam, options})
    eventually(fn -> health(node).witness.state == :ok end)
    eventually(fn -> File.read!(log) =~ "too many connections" end)

    refute File.read!(log) =~ "secret"
    refute inspect(call(node, :sys, :get_status, [Test.Cluster.WitnessConnection])) =~ "secret"
  end

  test "the witness stays inside the SQL sandbox", %{server: server} = context do
    node = Tiebeam.Test.start_node(context.node)
    Repo.start(node, server, pool: Ecto.Adapters.SQL.Sandbox)
    :ok = call(node, Ecto.Adapters.SQL.Sandbox, :mode, [Test.Repo, :manual])

    options = [name: Test.Cluster, expect: 1, witness: context.options[:witness]]
    Tiebeam.Test.start_child(node, {Tiebeam, options})
    eventually(fn -> (health(node).witness.error || "") =~ "uses the SQL sandbox" end)
    assert Server.rows(server, "SELECT record FROM tiebeam_witness") == []
  end
end
