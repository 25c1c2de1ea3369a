defmodule Tiebeam.Server.Calls do
  @moduledoc false
  # Tracks pending calls to the core, and converts its results to replies.

  alias Tiebeam.{Codec, Native}

  # `row` is the table row that a registration requests; `nil` for other registry requests.
  #
  # - `{from, command}`: a caller, or `nil` if no reply is expected
  # - `{from, request}`: a caller that changes a name or group, with its
  #   `Tiebeam.Registry.Request`
  # - `{:again, lost, row}`: a registration replayed from a previous core; `lost` is the name that
  #   the process loses if the core rejects it
  @type asked ::
          {GenServer.from() | nil, Native.command()}
          | {GenServer.from(), request :: tuple}
          | {:again, lost :: tuple | nil, row :: tuple | nil}

  defstruct waiting: %{}, next: 0

  @doc "Adds a call. Returns its id, which the core echoes in the reply."
  @spec add(struct, asked) :: {non_neg_integer, struct}
  def add(%{next: call} = calls, asked),
    do: {call, %{calls | waiting: Map.put(calls.waiting, call, asked), next: call + 1}}

  @spec pop(struct, non_neg_integer) :: {asked | nil, struct}
  def pop(calls, call) do
    {asked, waiting} = Map.pop(calls.waiting, call)
    {asked, %{calls | waiting: waiting}}
  end

  @doc """
  Removes all calls, for a new core. Returns those with a command or request, oldest first. The
  others are recovered from the tables.
  """
  @spec take(struct) :: {[{GenServer.from() | nil, term}], struct}
  def take(%{waiting: waiting} = calls) do
    asked = for {_call, {_from, _command} = asked} <- Enum.sort(waiting), do: asked
    {asked, %{calls | waiting: %{}}}
  end

  @doc """
  Fills in the row of a table change. The core omits a row that a call in the same step requested.
  """
  @spec with_row(struct, Native.change()) :: Native.change()
  def with_row(calls, {:requested, call}) do
    case Map.fetch!(calls.waiting, call) do
      {:again, _lost, row} ->
        {:registered, row}

      # Distribution may have started since the request, changing the node name.
      {_from, {:registry, _command, _pid, _choice, row}} ->
        {:registered, put_elem(row, 3, node())}
    end
  end

  def with_row(_calls, change), do: change

  @doc "Converts the core's result for a command or registry request to the caller's reply."
  @spec reply(Native.command() | (request :: tuple), Native.answer()) :: term
  def reply(:leave, :left), do: :ok

  def reply({:leadership, {:with, command, _options}, timeout}, answer),
    do: reply({:leadership, command, timeout}, answer)

  # A singleton's standby waits for bootstrap in the same way as for a quorum.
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

  @doc """
  Sends a reply. Remote replies are sent from a separate process, because a busy connection must
  not block the server.
  """
  @spec send_reply(GenServer.from(), term) :: :ok
  def send_reply({caller, _tag} = from, reply) when node(caller) == node(),
    do: GenServer.reply(from, reply)

  def send_reply(from, reply) do
    spawn(GenServer, :reply, [from, reply])
    :ok
  end

  @doc "Extracts the name's holder from a result, or returns `nil`."
  @spec holder(Native.answer()) :: pid | nil
  def holder({:taken, pid, _node}) do
    # The pid is in the local table, so it always decodes.
    {:ok, pid} = Codec.decode(pid)
    pid
  end

  def holder(_answer), do: nil
end
