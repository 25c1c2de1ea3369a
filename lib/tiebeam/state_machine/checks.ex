defmodule Tiebeam.StateMachine.Checks do
  @moduledoc false
  # Runs a replica's own commands before they are logged, so that few have to be withdrawn.
  #
  # The results are kept until the batch is applied. Unless another node's batch comes first, they
  # then become the state and the replies.

  alias Tiebeam.StateMachine.Callbacks

  @typedoc "The results of the next batches, oldest first. Each follows from the one before it."
  @type t :: [%{number: non_neg_integer, replies: [term], state: term}]

  @doc "Returns the index and the error of each command that fails. See `Question::Check`."
  @spec check(t, module, state :: term, non_neg_integer, [binary], [non_neg_integer]) ::
          {[{non_neg_integer, String.t()}], t}
  def check(checks, module, state, number, commands, preceding) do
    checks = if Enum.map(checks, & &1.number) == preceding, do: checks, else: []
    state = if checks == [], do: state, else: List.last(checks).state

    {replies, failures, state} =
      commands
      |> Enum.with_index()
      |> Enum.reduce({[], [], state}, fn {bytes, index}, {replies, failures, state} ->
        with {:ok, command} <- Callbacks.decode(bytes),
             {:ok, reply, state} <- Callbacks.command(module, command, state) do
          {[reply | replies], failures, state}
        else
          {:error, text} -> {replies, [{index, text} | failures], state}
        end
      end)

    result = %{number: number, replies: Enum.reverse(replies), state: state}
    next? = replies != [] and length(checks) == length(preceding)
    {Enum.reverse(failures), if(next?, do: checks ++ [result], else: checks)}
  end

  @doc "Applies a logged batch, which has a number if it is this replica's."
  @spec apply_batch(t, module, state, non_neg_integer | nil, commands :: binary) ::
          {{:ok, replies :: [term], state} | {:error, non_neg_integer, String.t()}, t}
        when state: term
  def apply_batch([%{number: number} = result | rest], _module, _state, number, _commands),
    do: {{:ok, result.replies, result.state}, rest}

  def apply_batch(_checks, module, state, _number, commands),
    do: {Callbacks.batch(module, commands, state), []}
end
