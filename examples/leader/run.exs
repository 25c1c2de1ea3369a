# The third voter, alongside the two Rust nodes in main.rs.

voters = [a, b, _app] = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

{:ok, _} = Tiebeam.start_link(name: App, join: voters, voters: voters, data_dir: :memory)
{:ok, leader, term} = Tiebeam.Leader.await(App, 60_000)
IO.puts("elected #{leader} in term #{term}")

defmodule Import do
  # Runs `fun` as the leader, transferring leadership to this node if needed. The import carries
  # the fencing token, which increases with each leader.
  def run(fun) do
    case Tiebeam.Leader.with_leadership(App, fun) do
      {:ok, result} ->
        result

      {:error, _not_leader_or_lost} ->
        Tiebeam.Leader.step_down(App, node())
        run(fun)
    end
  end
end

# Only one node leads at a time. The function is killed if this node loses leadership.
{token, others} =
  Import.run(fn token ->
    {token, for(rust <- [a, b], do: GenServer.call({:importer, rust}, :import))}
  end)

IO.puts("#{node()}: imported with token #{token}")
for {rust, {:error, _reason}} <- Enum.zip([a, b], others), do: IO.puts("#{rust}: not the leader")

# Transfers leadership to a Rust node, which then runs the import.
defmodule Transfer do
  def to(rust) do
    Tiebeam.Leader.step_down(App, rust)

    case GenServer.call({:importer, rust}, :import) do
      {:ok, token} -> token
      {:error, _not_yet} -> to(rust)
    end
  end
end

IO.puts("#{a}: imported with token #{Transfer.to(a)}")
