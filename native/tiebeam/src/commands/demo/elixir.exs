# The Elixir node of `tiebeam demo`, which the demo starts and calls over distribution.
#
# It exits when the demo closes its stdin.

defmodule Greeter do
  use GenServer

  def start_link(_argument), do: GenServer.start_link(__MODULE__, nil, name: :greeter)

  @impl true
  def init(state), do: {:ok, state}

  @impl true
  def handle_call({:greet, name}, {pid, _tag}, state) do
    {:reply, "Hello #{name} at #{node(pid)}!", state}
  end
end

defmodule Demo do
  @doc "Evaluates code and formats the result like IEx."
  def eval(code) do
    {value, _binding} = Code.eval_string(code)
    inspect(value, width: 100)
  end
end

# The cookie is passed in the environment, because arguments are visible to all users.
Node.set_cookie(String.to_atom(System.fetch_env!("TIEBEAM_COOKIE")))
[rust | voters] = Enum.map(System.argv(), &String.to_atom/1)

tiebeam =
  if Code.ensure_loaded?(Tiebeam),
    do: [
      {Tiebeam,
       name: Demo.Cluster, profile: :fast, join: [rust], voters: voters, data_dir: :memory}
    ],
    else: []

{:ok, _supervisor} = Supervisor.start_link([Greeter | tiebeam], strategy: :one_for_one)
IO.puts("ready Elixir #{System.version()} on OTP #{System.otp_release()}")

Stream.repeatedly(fn -> IO.read(:line) end) |> Enum.find(&(not is_binary(&1)))
