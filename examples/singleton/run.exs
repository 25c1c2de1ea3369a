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
    with {node, _token} <- Tiebeam.Singleton.owner({App, "db"}),
         {_language, _token} = reply <- call(node),
         true <- condition.(reply) do
      reply
    else
      # No node is active, or not the expected one.
      _ ->
        Process.sleep(10)
        await(condition)
    end
  end

  defp call(node) do
    GenServer.call({:db, node}, :who)
  catch
    :exit, _ -> :gone
  end
end

voters = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

tiebeam =
  {Tiebeam, name: App, join: voters, voters: voters, data_dir: :memory, session_ttl: 1_000}

{:ok, supervisor} = Supervisor.start_link([tiebeam], strategy: :rest_for_one)
{language, first} = Db.await(fn _ -> true end)
IO.puts("active in #{language} with token #{first}")

# Add this node as a standby.
singleton = {Tiebeam.Singleton, cluster: App, name: "db", child: &{Db, &1}, cooldown: 1_000}
{:ok, _} = Supervisor.start_child(supervisor, singleton)

# The active node stops its work before a standby takes over: the other Rust node, or this one.
transfer = fn transfer, to ->
  Tiebeam.Singleton.step_down(App, "db")

  with {^to, token} <- Db.await(fn _ -> true end),
       do: token,
       else: (_ -> transfer.(transfer, to))
end

second = transfer.(transfer, "Elixir")
IO.puts("active in Elixir with token #{second}")

third = transfer.(transfer, "Rust")
IO.puts("active in Rust with token #{third}")

# A crashed node cannot release its claim, which expires a second later.
{node, _token} = Tiebeam.Singleton.owner({App, "db"})
send({:crash, node}, :now)
IO.puts("killed #{node}")
{language, fourth} = Db.await(fn {_language, token} -> token > third end)
IO.puts("active in #{language} with token #{fourth}")
