defmodule Tiebeam.StateMachine.Callbacks do
  @moduledoc false
  # Runs a state machine's callbacks, and converts between its state and snapshots.

  require Logger

  alias Tiebeam.Raft
  alias Tiebeam.StateMachine.Encoding

  @spec init(module, argument :: term) :: state :: term
  def init(module, argument) do
    case module.init(argument) do
      {:ok, state} ->
        state

      other ->
        raise ArgumentError,
              "expected #{inspect(module)}.init/1 to return {:ok, state}, got: #{inspect(other)}"
    end
  end

  @doc "Applies the encoded commands of a batch. Logs the command that raises."
  @spec apply_batch(module, name :: binary, revision :: pos_integer, binary, state) ::
          {replies :: [term], state}
        when state: term
  def apply_batch(module, name, revision, commands, state) do
    Enum.map_reduce(Raft.decode!(commands), state, fn command, state ->
      try do
        command(module, command, state)
      catch
        kind, reason ->
          Logger.error(
            "failed to apply the command at revision #{revision}; state machine #{name} " <>
              "stops on every node until its code can handle the command: " <>
              inspect(command, limit: 20, printable_limit: 200)
          )

          :erlang.raise(kind, reason, __STACKTRACE__)
      end
    end)
  end

  defp command(module, command, state) do
    case module.handle_command(command, state) do
      {:reply, reply, state} ->
        {reply, state}

      other ->
        raise ArgumentError,
              "expected #{inspect(module)}.handle_command/2 to return " <>
                "{:reply, reply, state}, got: #{inspect(other)}"
    end
  end

  @doc "Runs a query. An exception concerns only its caller."
  @spec query(module, query :: term, state :: term) ::
          {:ok, term} | {:error, {:failed, String.t()}}
  def query(module, query, state) do
    {:ok, module.handle_query(query, state)}
  catch
    kind, reason -> {:error, {:failed, Exception.format_banner(kind, reason, __STACKTRACE__)}}
  end

  @doc "Returns the snapshot of a state, and its digest."
  @spec encode(module, state :: term) :: {binary, digest :: binary}
  def encode(module, state) do
    bytes = Encoding.encode(module.snapshot(state))
    {bytes, :erlang.md5(bytes)}
  end

  @doc "Returns the size of the snapshot after an encoded command, or `nil` if the command fails."
  @spec size_after(module, command :: binary, state :: term) :: pos_integer | nil
  def size_after(module, command, state) do
    {_reply, state} = command(module, Raft.decode!(command), state)
    byte_size(Encoding.encode(module.snapshot(state)))
  catch
    _kind, _reason -> nil
  end

  @doc "Restores a state, and checks whether its next snapshot would keep all that is stored."
  @spec restore(module, binary, digest :: binary) ::
          {:ok, state :: term, reproduced? :: boolean} | {:error, String.t()}
  def restore(module, bytes, digest) do
    if :erlang.md5(bytes) == digest do
      stored = Raft.decode!(bytes)
      state = module.restore(stored)
      {:ok, state, preserves?(stored, module.snapshot(state))}
    else
      {:error, "its chunks do not match its digest"}
    end
  catch
    kind, reason -> {:error, Exception.format_banner(kind, reason, __STACKTRACE__)}
  end

  @doc """
  Returns whether `own` equals `stored`, except for keys that it adds to maps. The Rust host shares
  the test vectors in `machine_preserves.txt`.
  """
  @spec preserves?(stored :: term, own :: term) :: boolean
  def preserves?([stored | rest], [own | own_rest]),
    do: preserves?(stored, own) and preserves?(rest, own_rest)

  def preserves?(same, same), do: true

  def preserves?(%{} = stored, %{} = own) do
    Enum.all?(Map.to_list(stored), fn {key, value} ->
      is_map_key(own, key) and preserves?(value, Map.fetch!(own, key))
    end)
  end

  def preserves?(stored, own) when is_tuple(stored) and is_tuple(own),
    do: preserves?(Tuple.to_list(stored), Tuple.to_list(own))

  def preserves?(_stored, _own), do: false
end
