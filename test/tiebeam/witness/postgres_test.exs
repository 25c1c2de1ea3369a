# The Postgres witness, and the recipe that keeps state there, against a real server.
defmodule Tiebeam.Witness.PostgresTest do
  use Support.NodeCase

  import Support.Witnessed
  import Tiebeam.Test, only: [call: 4, kill_node: 1]

  alias Support.Postgres, as: Server
  alias Tiebeam.DynamicSupervisor
  alias Tiebeam.Witness.Postgres

  @moduletag :full

  @counters {Test.Cluster, "counters"}

  setup do
    server = Server.start(synchronous_commit: "off", wal_writer_delay: "10s")
    Server.use_port(server.port)
    %{server: server, config: Postgres.init(repo: Server)}
  end

  defp block(page, language, text) do
    blocks = Regex.scan(~r/^```#{language}\n(.*?)^```/ms, File.read!("docs/#{page}.md"))
    Enum.find_value(blocks, fn [_, block] -> block =~ text && block end)
  end

  defp migrate, do: Server.query!(block("witness", "sql", "tiebeam_witness"))

  test "a swap succeeds only from the expected record, and resets its age", %{config: config} do
    migrate()
    cluster = "x'); DROP TABLE tiebeam_witness; --"
    assert Postgres.read(config, cluster) == :not_found
    assert Postgres.swap(config, cluster, "absent", "one") == :conflict
    assert Postgres.swap(config, cluster, nil, "one") == :ok
    assert Postgres.swap(config, cluster, nil, "two") == :conflict
    assert Postgres.read(config, "other") == :not_found

    Server.query!("UPDATE tiebeam_witness SET updated_at = updated_at - interval '1 day'")
    assert {:ok, "one", age} = Postgres.read(config, cluster)
    assert age in 86_400_000..87_000_000
    assert Postgres.swap(config, cluster, "one", "two") == :ok
    assert Postgres.swap(config, cluster, "one", "three") == :conflict
    assert {:ok, "two", age} = Postgres.read(config, cluster)
    assert age < 600_000
  end

  test "exactly one of many concurrent swaps wins", %{config: config} do
    migrate()

    for round <- 1..5, reduce: nil do
      expected ->
        swap = &{Postgres.swap(config, "default", expected, "#{round}/#{&1}"), "#{round}/#{&1}"}

        results =
          for {:ok, result} <- Task.async_stream(1..12, swap, max_concurrency: 12), do: result

        assert [{:ok, winner}] = Enum.reject(results, &match?({:conflict, _}, &1))
        winner
    end
  end

  test "a swap survives a crash of a server that commits asynchronously", context do
    migrate()
    assert Postgres.swap(context.config, "default", nil, "one") == :ok
    assert Postgres.swap(context.config, "default", "one", "two") == :ok
    Server.crash(context.server)
    assert {:error, _} = Postgres.read(context.config, "default")
    Server.restart(context.server)
    assert {:ok, "two", _age} = Postgres.read(context.config, "default")
  end

  test "the error for a missing table contains a migration that works" do
    Server.query!(~s(CREATE SCHEMA "Ops; 1"))
    config = Postgres.init(repo: Server, prefix: "Ops; 1")
    assert {:error, text} = Postgres.swap(config, "default", nil, "one")
    [_problem, migration] = String.split(text, "run this migration: ")
    Server.query!(migration)
    assert Postgres.swap(config, "default", nil, "one") == :ok
  end

  test "the recipe's counter survives the crash of one node, and of all", %{server: server} do
    migrate()
    Server.query!(block("recipes", "sql", "counters"))

    options = [
      witness: {Postgres, repo: Server},
      witness_timeout: 6_000,
      node: [config: [tiebeam: [{Server, server.port}]]]
    ]

    pair = Enum.map(start_pair(options), &start_counters/1)
    assert {:ok, _pid} = start_counter(hd(pair))
    assert increment(hd(pair)) == 1
    assert increment(hd(pair)) == 2

    owner =
      node(eventually(fn -> call(hd(pair), DynamicSupervisor, :whereis, [@counters, "c"]) end))

    {[victim], [survivor]} = Enum.split_with(pair, &(&1.node == owner))
    kill_node(victim)
    await_counter(survivor)
    assert increment(survivor) == 3

    kill_node(survivor)
    new = start_counters(start(options))
    await_owner(new)
    assert {:ok, _pid} = start_counter(new)
    assert increment(new) == 4

    # A later owner has written.
    Server.query!("UPDATE counters SET token = token + 1000000000000")
    assert {:error, _crashed} = call(new, DynamicSupervisor, :call, [@counters, "c", :increment])
    assert Server.query!("SELECT count FROM counters").rows == [[4]]
  end

  defp start_counters(node) do
    recipe = block("recipes", "elixir", "StoredCounter")
    call(node, Code, :compile_string, [String.replace(recipe, "MyApp.Repo", inspect(Server))])
    Tiebeam.Test.start_child(node, {DynamicSupervisor, cluster: Test.Cluster, name: "counters"})
    node
  end

  defp start_counter(node) do
    child = %{id: "c", start: {MyApp.StoredCounter, :start_link, ["c"]}}
    call(node, DynamicSupervisor, :start_child, [@counters, child, 30_000])
  end

  defp await_counter(%{node: name} = node) do
    eventually(fn ->
      pid = call(node, DynamicSupervisor, :whereis, [@counters, "c"])
      pid && node(pid) == name
    end)
  end

  defp increment(node) do
    request = [@counters, "c", :increment, [timeout: 30_000]]
    assert {:ok, count} = call(node, DynamicSupervisor, :call, request)
    count
  end
end
