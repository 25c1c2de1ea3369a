defmodule Tiebeam.StateMachine.Checks do
  @moduledoc false
  # Runs a replica's own commands before they are logged, to find those that fail.
  #
  # The results are kept until the batch is applied. Unless another node's batch comes first, they
  # then become the state and the replies.

  alias Tiebeam.StateMachine.Callbacks

  # - `batches`: the checked batches that are not yet applied, oldest first.
  # - `chained?`: whether their results follow from the replica's state, and from each other.
  defstruct batches: [], chained?: true

  @type t :: %__MODULE__{}

  @doc "Returns the index and the error of each command that fails. See `Question::Check`."
  @spec check(t, module, state :: term, non_neg_integer, [binary], [non_neg_integer]) ::
          {[{non_neg_integer, String.t()}], t}
  def check(checks, module, state, number, commands, preceding) do
    batches = chain(checks, module, state, preceding)
    states = if batches == [], do: [state], else: [List.last(batches).state, state]

    {passed, failures, [state | _]} =
      commands
      |> Enum.with_index()
      |> Enum.reduce({[], [], states}, fn {bytes, index}, {passed, failures, states} ->
        with {:ok, command} <- Callbacks.decode(bytes),
             {:ok, reply, states} <- run(module, command, states) do
          {[{command, reply} | passed], failures, states}
        else
          {:error, text} -> {passed, [{index, text} | failures], states}
        end
      end)

    {commands, replies} = passed |> Enum.reverse() |> Enum.unzip()
    batch = %{number: number, commands: commands, replies: replies, state: state}
    batches = if passed == [], do: batches, else: batches ++ [batch]
    {Enum.reverse(failures), %__MODULE__{batches: batches}}
  end

  defp run(_module, _command, []), do: {:ok, nil, []}

  defp run(module, command, [state | others]) do
    with {:ok, reply, state} <- Callbacks.command(module, command, state),
         {:ok, _reply, others} <- run(module, command, others),
         do: {:ok, reply, [state | others]}
  end

  # Returns the results of these batches on this state. A batch that now fails has no replies.
  defp chain(checks, module, state, numbers) do
    if checks.chained? and Enum.map(checks.batches, & &1.number) == numbers do
      checks.batches
    else
      checks.batches
      |> Enum.filter(&(&1.number in numbers))
      |> Enum.map_reduce(state, fn batch, state ->
        case Callbacks.commands(module, batch.commands, state) do
          {:ok, replies, state} -> {%{batch | replies: replies, state: state}, state}
          {:error, _text} -> {%{batch | replies: nil, state: state}, state}
        end
      end)
      |> elem(0)
    end
  end

  @doc "Applies a logged batch, which has a number if it is this replica's."
  @spec apply_batch(t, module, state, non_neg_integer | nil, commands :: binary) ::
          {{:ok, replies :: [term], state} | {:error, String.t()}, t}
        when state: term
  def apply_batch(checks, module, state, number, commands) do
    case checks do
      %{chained?: true, batches: [%{number: ^number, replies: [_ | _]} = batch | rest]} ->
        {{:ok, batch.replies, batch.state}, %{checks | batches: rest}}

      _other ->
        result =
          with {:ok, commands} <- Callbacks.decode(commands),
               do: Callbacks.commands(module, commands, state)

        {result,
         unchain(%{checks | batches: Enum.reject(checks.batches, &(&1.number == number))})}
    end
  end

  @doc "Drops the results, because the replica's state has changed in another way."
  @spec unchain(t) :: t
  def unchain(checks) do
    batches = for batch <- checks.batches, do: %{batch | replies: nil, state: nil}
    %__MODULE__{batches: batches, chained?: false}
  end
end
