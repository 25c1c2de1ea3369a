defmodule Tiebeam.Server.Calls do
  @moduledoc false
  # The calls that wait for an answer of the core, and the replies that their callers get.

  alias Tiebeam.{Codec, Native}

  # `row` is the row of the table that a registration asks for; `nil` for other requests about names and groups.
  #
  # - `{from, command}`: a caller, or `nil` if nobody waits for the answer
  # - `{from, request}`: a caller that changes a name or a group, with the request of `Tiebeam.Registry.Request`
  # - `{:again, lost, row}`: a registration of an earlier core; `lost` is the name that the process loses if the core refuses it
  @type asked ::
          {GenServer.from() | nil, Native.command()}
          | {GenServer.from(), request :: tuple}
          | {:again, lost :: tuple | nil, row :: tuple | nil}

  defstruct waiting: %{}, next: 0

  @doc "Adds a call. Returns its number, which comes back in the answer."
  @spec add(struct, asked) :: {non_neg_integer, struct}
  def add(%{next: call} = calls, asked),
    do: {call, %{calls | waiting: Map.put(calls.waiting, call, asked), next: call + 1}}

  @spec pop(struct, non_neg_integer) :: {asked | nil, struct}
  def pop(calls, call) do
    {asked, waiting} = Map.pop(calls.waiting, call)
    {asked, %{calls | waiting: waiting}}
  end

  @doc "Takes out all calls, for a new core. Returns those that have a command or a request, the oldest first: the tables have the others."
  @spec take(struct) :: {[{GenServer.from() | nil, term}], struct}
  def take(%{waiting: waiting} = calls) do
    asked = for {_call, {_from, _command} = asked} <- Enum.sort(waiting), do: asked
    {asked, %{calls | waiting: %{}}}
  end

  @doc "Returns a change of the table with its row: the core does not repeat a row that a call of the same step has asked for."
  @spec with_row(struct, Native.change()) :: Native.change()
  def with_row(calls, {:requested, call}) do
    case Map.fetch!(calls.waiting, call) do
      {:again, _lost, row} ->
        {:registered, row}

      # This node may have got its name after the request.
      {_from, {:registry, _command, _pid, _choice, row}} ->
        {:registered, put_elem(row, 3, node())}
    end
  end

  def with_row(_calls, change), do: change

  @doc "Returns the reply for an answer of the core to a command, or to a request about names and groups."
  @spec reply(Native.command() | (request :: tuple), Native.answer()) :: term
  def reply(:leave, :left), do: :ok

  # A standby of a singleton waits for the founding of the group like for a majority.
  def reply({:leadership, command, _timeout}, {:leadership, {:not_founded, _missing}})
      when elem(command, 0) == :acquire and elem(command, 1) == :singleton,
      do: :no_leader

  def reply({:leadership, _command, _timeout}, {:leadership, answer}), do: answer
  def reply(_command, :done), do: :ok
  def reply({:registry, _command, _pid, _choice, _entry}, answer), do: {:error, refusal(answer)}
  def reply(_command, answer), do: {:error, answer}

  defp refusal({:taken, _pid, _node} = answer), do: {:taken, holder(answer)}
  defp refusal(:exited), do: :noproc
  defp refusal({:refused, {:length, part, bytes, limit}}), do: {:too_long, part, bytes, limit}
  defp refusal({:refused, refusal}), do: refusal
  defp refusal(answer), do: answer

  @doc "Sends a reply. To another node a separate process sends it, because the link there may be busy, and the server must not wait."
  @spec send_reply(GenServer.from(), term) :: :ok
  def send_reply({caller, _tag} = from, reply) when node(caller) == node(),
    do: GenServer.reply(from, reply)

  def send_reply(from, reply) do
    spawn(GenServer, :reply, [from, reply])
    :ok
  end

  @doc "Returns the process that has the name according to an answer, or `nil`."
  @spec holder(Native.answer()) :: pid | nil
  def holder({:taken, pid, _node}) do
    # This node's table shows the pid, so it is always valid.
    {:ok, pid} = Codec.decode(pid)
    pid
  end

  def holder(_answer), do: nil
end
