defmodule Tiebeam.Server.Calls do
  @moduledoc false
  # Tracks pending calls to the core, and converts its results to replies.

  import Tiebeam.Registry.Writes.Request, only: :macros

  alias Tiebeam.{Codec, Native}
  alias Tiebeam.Registry.Writes.Request

  # `row` is the table row that a registration requests; `nil` for other registry requests.
  #
  # - `{from, command}`: a caller, or `nil` if no reply is expected
  # - `{from, request}`: a caller that changes a name or group, with its
  #   `Tiebeam.Registry.Writes.Request`
  # - `{:replay, lost, row}`: a registration replayed from a previous core; `lost` is the name
  #   that the process loses if the core rejects it, or `:standby`
  @type entry ::
          {GenServer.from() | nil, Native.command()}
          | {GenServer.from(), Request.t()}
          | {:replay, lost :: tuple | :standby | nil, row :: tuple | nil}

  # `reads` counts the pending linearizable reads of a key.
  @enforce_keys [:pending, :reads]
  defstruct @enforce_keys ++ [next: 0]

  @spec new :: struct
  def new, do: %__MODULE__{pending: :ets.new(__MODULE__, []), reads: :counters.new(1, [])}

  @doc "Adds a call. Returns its id, which the core echoes in the reply."
  @spec add(struct, entry) :: {non_neg_integer, struct}
  def add(%{next: call} = calls, entry) do
    :ets.insert(calls.pending, {call, entry})
    count_read(calls, entry, 1)
    {call, %{calls | next: call + 1}}
  end

  @spec pop(struct, non_neg_integer) :: entry | nil
  def pop(calls, call) do
    case :ets.take(calls.pending, call) do
      [{_call, entry}] ->
        count_read(calls, entry, -1)
        entry

      [] ->
        nil
    end
  end

  defp count_read(calls, {_from, {:leadership, {:get, _key, :linear}, _timeout}}, change),
    do: :counters.add(calls.reads, 1, change)

  defp count_read(_calls, _entry, _change), do: :ok

  @doc """
  Returns whether a command is a read that can be batched into the next step, because two others
  already wait for the leader. The reads of one step share a request.
  """
  @spec batch_read?(struct, command :: term) :: boolean
  def batch_read?(calls, {:get, _key, :linear}), do: :counters.get(calls.reads, 1) >= 2
  def batch_read?(_calls, _command), do: false

  @doc """
  Removes all calls, for a new core. Returns those with a command or request, oldest first. The
  others are recovered from the tables.
  """
  @spec take(struct) :: [{GenServer.from() | nil, term}]
  def take(calls) do
    pending = Enum.sort(:ets.tab2list(calls.pending))
    :ets.delete_all_objects(calls.pending)
    :counters.put(calls.reads, 1, 0)
    for {_call, {_from, _command} = entry} <- pending, do: entry
  end

  @doc """
  Fills in the rows of table changes. The core omits a row that a call in the same step requested.
  """
  @spec with_rows(struct, [Native.change()]) :: [Native.change()]
  def with_rows(calls, changes) do
    if :lists.keymember(:requested, 1, changes),
      do: Enum.map(changes, &with_row(calls, &1)),
      else: changes
  end

  defp with_row(calls, {:requested, call}) do
    case :ets.lookup_element(calls.pending, call, 2) do
      {:replay, _lost, row} ->
        {:registered, row}

      # Distribution may have started since the request, changing the node name.
      {_from, request(entry: row)} ->
        {:registered, put_elem(row, 3, node())}
    end
  end

  defp with_row(_calls, change), do: change

  @doc "Converts the core's result for a command or registry request to the caller's reply."
  @spec reply(Native.command() | Request.t(), Native.reply()) :: term
  def reply(:leave, :left), do: :ok

  def reply({:leadership, {:with, command, _options}, timeout}, reply),
    do: reply({:leadership, command, timeout}, reply)

  # A singleton's standby waits for bootstrap in the same way as for a quorum.
  def reply({:leadership, command, _timeout}, {:leadership, {:not_founded, _missing}})
      when elem(command, 0) == :acquire and elem(command, 1) == :singleton,
      do: :no_leader

  def reply({:leadership, _command, _timeout}, {:leadership, reply}), do: reply
  def reply(_command, :done), do: :ok

  def reply(request(), reply), do: {:error, error_reason(reply)}

  def reply(_command, reply), do: {:error, reply}

  defp error_reason({:taken, _pid, _node} = reply), do: {:taken, holder(reply)}
  defp error_reason(:exited), do: :noproc

  defp error_reason({:refused, {:length, part, bytes, limit}}),
    do: {:too_long, part, bytes, limit}

  defp error_reason({:refused, reason}), do: reason
  defp error_reason(reply), do: reply

  @doc """
  Sends a reply. Remote replies are sent from a separate process, because a busy connection must
  not block the server.
  """
  @spec send_reply(GenServer.from(), term) :: :ok
  def send_reply({caller, _tag} = from, reply) when node(caller) == node() do
    with {intercept, argument} <- Process.get(__MODULE__),
         true <- intercept.(from, reply, argument) do
      :ok
    else
      _not_intercepted -> GenServer.reply(from, reply)
    end
  end

  def send_reply(from, reply) do
    spawn(GenServer, :reply, [from, reply])
    :ok
  end

  @doc """
  Passes the server's replies to local callers to a function, until this is called with `nil`. If
  the function returns `true`, it is responsible for the reply, which can thus wait for deferred
  notifications.
  """
  @spec intercept_replies({(GenServer.from(), term, argument -> boolean), argument} | nil) :: :ok
        when argument: term
  def intercept_replies(interceptor) do
    Process.put(__MODULE__, interceptor)
    :ok
  end

  @doc "Extracts the name's holder from a result, or returns `nil`."
  @spec holder(Native.reply()) :: pid | nil
  def holder({:taken, pid, _node}) do
    # The pid is in the local table, so it always decodes.
    {:ok, pid} = Codec.decode(pid)
    pid
  end

  def holder(_reply), do: nil
end
