defmodule Tiebeam.StateMachine.Checks do
  @moduledoc false
  # Runs a replica's own commands before they are logged, so that few have to be withdrawn.
  #
  # The results are kept until the batch is applied. Unless another node's batch comes first, they
  # then become the state and the replies.

  alias Tiebeam.StateMachine.Callbacks

  @typedoc """
  The batches in flight, oldest first. Each result follows from the one before it. It has no replies
  if the batch fails there.
  """
  @type t :: [%{number: non_neg_integer, commands: [term], result: {[term] | nil, term} | :stale}]

  @doc "Returns the index and the error of each command that fails. See `Question::Check`."
  @spec check(t, module, state :: term, non_neg_integer, [binary], [non_neg_integer]) ::
          {[{non_neg_integer, String.t()}], t}
  def check(checks, module, state, number, commands, preceding) do
    {checks, state} = refresh(checks, module, state, preceding)

    {passed, failures, state} =
      commands
      |> Enum.with_index()
      |> Enum.reduce({[], [], state}, fn {bytes, index}, {passed, failures, state} ->
        with {:ok, command} <- Callbacks.decode(bytes),
             {:ok, reply, state} <- Callbacks.command(module, command, state) do
          {[{command, reply} | passed], failures, state}
        else
          {:error, text} -> {passed, [{index, text} | failures], state}
        end
      end)

    {commands, replies} = passed |> Enum.reverse() |> Enum.unzip()
    batch = %{number: number, commands: commands, result: {replies, state}}
    {Enum.reverse(failures), if(passed == [], do: checks, else: checks ++ [batch])}
  end

  # Returns the results of the preceding batches, and the state after them.
  defp refresh(checks, module, state, preceding) do
    checks = if Enum.map(checks, & &1.number) == preceding, do: checks, else: invalidate(checks)

    checks
    |> Enum.filter(&(&1.number in preceding))
    |> Enum.map_reduce(state, fn batch, state ->
      result = with :stale <- batch.result, do: run(module, batch.commands, state)
      {%{batch | result: result}, elem(result, 1)}
    end)
  end

  defp run(module, commands, state) do
    case Callbacks.commands(module, commands, state) do
      {:ok, replies, state} -> {replies, state}
      {:error, _index, _text} -> {nil, state}
    end
  end

  @doc "Drops the results, because the replica's state has changed in another way."
  @spec invalidate(t) :: t
  def invalidate(checks), do: for(batch <- checks, do: %{batch | result: :stale})

  @doc "Applies a logged batch, which has a number if it is this replica's."
  @spec apply_batch(t, module, state, non_neg_integer | nil, commands :: binary) ::
          {{:ok, replies :: [term], state} | {:error, non_neg_integer, String.t()}, t}
        when state: term
  def apply_batch(checks, module, state, number, commands) do
    case checks do
      [%{number: ^number, result: {[_ | _] = replies, state}} | rest] ->
        {{:ok, replies, state}, rest}

      _other ->
        {Callbacks.batch(module, commands, state), invalidate(checks)}
    end
  end
end
