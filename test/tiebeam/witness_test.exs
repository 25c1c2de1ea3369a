defmodule Tiebeam.WitnessTest do
  use ExUnit.Case, async: true

  alias Tiebeam.Options
  alias Tiebeam.Witness.{Caller, Postgres}

  defmodule Scripted do
    @behaviour Tiebeam.Witness
    def init(options), do: options[:run]
    def read(run, _cluster), do: run.()
    def swap(run, _cluster, _expected, _record), do: run.()
  end

  defmodule Repo do
    def query(sql, parameters, options), do: Process.get(:query).(sql, parameters, options)
  end

  defp call(run, operation \\ :read) do
    Caller.start(Caller.new!({Scripted, run: run}), "default", {:witness, 7, 30_000, operation})
    assert_receive {:tiebeam_witness, 7, reply}
    reply
  end

  test "results become replies for the core" do
    assert call(fn -> {:ok, "record", 5} end) == {:found, "record", 5}
    assert call(fn -> :not_found end) == :empty
    assert call(fn -> :ok end, {:swap, nil, "new"}) == :swapped
    assert call(fn -> :conflict end, {:swap, "old", "new"}) == :conflict
  end

  test "an implementation that misbehaves only fails its call" do
    for {run, text} <- [
          {fn -> {:error, "down"} end, "down"},
          {fn -> {:error, <<255>>} end, "<<255>>"},
          {fn -> raise "broken" end, "broken"},
          {fn -> throw(:thrown) end, ":thrown"},
          {fn -> exit(:normal) end, "normal"},
          {fn -> Process.exit(self(), :kill) end, "killed"},
          {fn -> :ok end, "invalid return value"},
          {fn -> {:ok, <<255>>, 0} end, "invalid return value"},
          {fn -> {:ok, "record", -1} end, "invalid return value"}
        ] do
      assert {:failed, reason} = call(run)
      assert reason =~ text
    end
  end

  test "a call that hangs is killed" do
    test = self()

    hang = fn ->
      send(test, {:calling, self()})
      Process.sleep(:infinity)
    end

    Caller.start(Caller.new!({Scripted, run: hang}), "default", {:witness, 7, 200, :read})
    assert_receive {:calling, pid}
    monitor = Process.monitor(pid)
    assert_receive {:DOWN, ^monitor, :process, ^pid, _killed}
  end

  test "the options reach the witness, but no child specification or state" do
    witness = {Scripted, run: "hunter2"}
    %{start: {_, _, [options]}} = spec = Tiebeam.child_spec(name: A, expect: 1, witness: witness)
    options = Options.validate!(options)
    refute inspect({spec, options}, limit: :infinity) =~ "hunter2"
    assert {Scripted, sealed} = options.witness
    assert sealed.() == "hunter2"
  end

  test "invalid options are explained" do
    for {options, text} <- [
          {[witness: "postgres"], "a module, or a module with options"},
          {[witness: String], "does not implement Tiebeam.Witness"},
          {[witness: Postgres], "give either :repo"},
          {[witness: {Postgres, repo: Repo, connection: :db}], "give either :repo"},
          {[witness: {Postgres, repo: String}], "must be an Ecto repo"},
          {[witness: {Postgres, connection: [password: "secret"]}], "not its options"},
          {[witness: {Postgres, repo: Repo, password: "secret"}], "unknown option :password"},
          {[witness: {Postgres, repo: Repo, shared_pool: true}], "unknown option :shared_pool"},
          {[witness: {Postgres, repo: Repo, prefix: ~s(a"b)}], "without quotes"},
          {[witness: Scripted, witness_timeout: 5_999], "from 6 seconds to one day"}
        ] do
      error =
        assert_raise ArgumentError, fn -> Options.validate!([name: A, expect: 1] ++ options) end

      assert error.message =~ text
      refute error.message =~ "secret"
    end
  end

  test "the Postgres witness explains why a repo fails, and does not log its queries" do
    config = Postgres.init(repo: Repo, prefix: "ops")

    read = fn query ->
      Process.put(:query, query)
      Postgres.read(config, "default")
    end

    assert {:error, text} =
             read.(fn _sql, ["default"], options ->
               assert options[:log] == false
               {:error, %{postgres: %{code: :undefined_table}}}
             end)

    assert text =~ ~s[run this migration: CREATE TABLE "ops".tiebeam_witness (]

    assert {:error, %RuntimeError{}} = read.(fn _, _, _ -> raise "could not lookup Ecto repo" end)
    dropped = %{__struct__: DBConnection.ConnectionError, reason: :queue_timeout}
    assert {:error, "no database connection" <> _} = read.(fn _, _, _ -> {:error, dropped} end)
    sandbox = %{__struct__: DBConnection.OwnershipError}

    assert {:error, "the repo uses the SQL sandbox" <> _} =
             read.(fn _, _, _ -> {:error, sandbox} end)
  end
end
