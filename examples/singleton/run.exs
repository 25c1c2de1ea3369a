# Shares a singleton with the Rust nodes in main.rs.

defmodule Db do
  use GenServer

  def start_link(token), do: GenServer.start_link(__MODULE__, token, name: :db)

  @impl true
  def init(token), do: {:ok, token}

  @impl true
  def handle_call(:who, _from, token), do: {:reply, {"Elixir", token}, token}

  @doc "Polls the active node until its `{language, token}` reply satisfies `condition`."
  def await(condition) do
    with {node, _token} <- Tiebeam.Singleton.whereis(App, "db"),
         {_language, _token} = answer <- ask(node),
         true <- condition.(answer) do
      answer
    else
      # No node is active, or not the expected one.
      _ ->
        Process.sleep(10)
        await(condition)
    end
  end

  defp ask(node) do
    GenServer.call({:db, node}, :who)
  catch
    :exit, _ -> :gone
  end
end

voters = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

tiebeam = {Tiebeam, name: App, join: voters, voters: voters, session_ttl: 1_000}
{:ok, supervisor} = Supervisor.start_link([tiebeam], strategy: :rest_for_one)
{language, first} = Db.await(fn _ -> true end)
IO.puts("active in #{language}")

# Add this node as a standby.
singleton = {Tiebeam.Singleton, cluster: App, name: "db", child: &{Db, &1}, cooldown: 1_000}
{:ok, _} = Supervisor.start_child(supervisor, singleton)

# The active node stops its work before a standby takes over: the other Rust node, or this one.
hand_over = fn hand_over, to ->
  Tiebeam.Singleton.step_down(App, "db")

  with {^to, token} <- Db.await(fn _ -> true end),
       do: token,
       else: (_ -> hand_over.(hand_over, to))
end

second = hand_over.(hand_over, "Elixir")
IO.puts("active in Elixir, with a higher token: #{second > first}")

third = hand_over.(hand_over, "Rust")
IO.puts("active in Rust, with a higher token: #{third > second}")

# A crashed node cannot release its claim, which expires a second later.
{node, _token} = Tiebeam.Singleton.whereis(App, "db")
send({:crash, node}, :now)
{_language, fourth} = Db.await(fn {_language, token} -> token > third end)
IO.puts("killed; another node is active, with a higher token: #{fourth > third}")
