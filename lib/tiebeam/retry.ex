defmodule Tiebeam.Retry do
  @moduledoc """
  Retries failed calls after growing pauses. A policy is a value, the same as `RetryPolicy` of a Rust node.

      iex> policy = Tiebeam.Retry.new(attempts: 5, delay: 100, max: 500, jitter: :none)
      iex> Tiebeam.Retry.pauses(policy)
      [100, 200, 400, 500]

      iex> {:ok, tries} = Agent.start_link(fn -> 0 end)
      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn ->
      ...>   if Agent.get_and_update(tries, &{&1, &1 + 1}) < 2, do: {:error, :busy}, else: {:ok, :done}
      ...> end)
      {:ok, :done}

  `Tiebeam.Registry.register_with_retry/5` takes a policy, too.
  """

  alias Tiebeam.Arguments

  @jitters [:none, :full, :equal, :decorrelated]

  defstruct attempts: 3, delay: 100, max: 5_000, jitter: :full

  @typedoc """
  - `attempts` - the largest number of attempts, including the first one.
  - `delay`, `max` - the first and the longest pause in milliseconds; each pause is twice the one before.
  - `jitter` - the random part of a pause, so that callers that failed together do not retry together: `:none`, a pause between zero and
    the full pause (`:full`), at least half of it (`:equal`), or between the first pause and three times the last one (`:decorrelated`).
    The names are those of M. Brooker, "Exponential Backoff and Jitter", AWS Architecture Blog, 2015.
  """
  @type t :: %__MODULE__{
          attempts: pos_integer,
          delay: non_neg_integer,
          max: non_neg_integer,
          jitter: :none | :full | :equal | :decorrelated
        }

  @doc """
  Returns a policy with the fields of `t:t/0`. The default is three attempts, with pauses from 100 ms to 5 s and `:full` jitter.

      iex> Tiebeam.Retry.new(attempts: 0)
      ** (ArgumentError) the option :attempts must be a positive integer, got: 0
  """
  @spec new(keyword) :: t
  def new(options \\ []) do
    __MODULE__
    |> struct!(Enum.reject(options, &match?({_key, nil}, &1)))
    |> Arguments.check!(:attempts, "a positive integer", &(is_integer(&1) and &1 > 0))
    |> Arguments.check!([:delay, :max], "a number of milliseconds", &(is_integer(&1) and &1 >= 0))
    |> Arguments.check!(:jitter, "one of #{inspect(@jitters)}", &(&1 in @jitters))
  end

  @doc """
  Returns the pauses between the attempts, in milliseconds: one fewer than there are attempts. `chance` returns numbers from 0.0 to 1.0.

      iex> policy = Tiebeam.Retry.new(attempts: 4, jitter: :equal)
      iex> Tiebeam.Retry.pauses(policy, fn -> 0.0 end)
      [50, 100, 200]
  """
  @spec pauses(t, (() -> float)) :: [non_neg_integer]
  def pauses(%__MODULE__{} = policy, chance \\ &:rand.uniform/0) do
    {pauses, _} =
      Enum.map_reduce(Enum.take(0..policy.attempts, policy.attempts - 1), 0, fn count, last ->
        pause = pause(policy, count, last, chance)
        {pause, pause}
      end)

    pauses
  end

  defp pause(%{jitter: :decorrelated} = policy, _count, last, chance) do
    high = 3 * max(last, policy.delay)
    min(policy.max, between(policy.delay, high, chance))
  end

  defp pause(policy, count, _last, chance) do
    # After 32 doublings every pause has reached the maximum.
    plain = min(policy.max, policy.delay * Integer.pow(2, min(count, 32)))

    case policy.jitter do
      :none -> plain
      :full -> between(0, plain, chance)
      :equal -> between(div(plain, 2), plain, chance)
    end
  end

  defp between(low, high, chance), do: low + round((high - low) * chance.())

  @doc """
  Calls `fun` until it returns anything but a retryable error, or no attempts are left, and returns the last answer. A retryable error is
  `{:error, reason}` with a reason for which `retryable?` returns true. Sleeps between the attempts.

  By default a reason is retryable if the call certainly had no effect, and the reason may pass: `:busy`, `{:busy, limit}`,
  `:no_worker`, `:noproc`, `:noconnection`, `{:noconnection, node}`, `:no_owner`, `:no_quorum`, `{:not_founded, missing}`. After other
  failures, such as a timeout, the call may have had an effect: only the caller knows whether it is safe to repeat.

      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn -> {:error, :timeout} end)
      {:error, :timeout}
      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn -> {:error, :timeout} end, fn _ -> true end)
      {:error, :timeout}
  """
  @spec run(t, (() -> answer), (term -> boolean)) :: answer when answer: term
  def run(%__MODULE__{} = policy, fun, retryable? \\ &retryable?/1) do
    attempt(fun, retryable?, pauses(policy))
  end

  defp attempt(fun, _retryable?, []), do: fun.()

  defp attempt(fun, retryable?, [pause | pauses]) do
    with {:error, reason} = answer <- fun.() do
      if retryable?.(reason) do
        Process.sleep(pause)
        attempt(fun, retryable?, pauses)
      else
        answer
      end
    end
  end

  defp retryable?({:noconnection, _node}), do: true
  defp retryable?({:not_founded, _missing}), do: true
  defp retryable?({:busy, _limit}), do: true

  defp retryable?(reason),
    do: reason in [:busy, :no_worker, :no_owner, :noproc, :noconnection, :no_quorum]
end
