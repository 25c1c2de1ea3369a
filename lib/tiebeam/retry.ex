defmodule Tiebeam.Retry do
  @moduledoc """
  Retries failed calls with exponential backoff. A policy is a plain struct, equivalent to
  `RetryPolicy` in Rust.

      iex> policy = Tiebeam.Retry.new(attempts: 5, delay: 100, max: 500, jitter: :none)
      iex> Tiebeam.Retry.delays(policy)
      [100, 200, 400, 500]

      iex> {:ok, tries} = Agent.start_link(fn -> 0 end)
      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn ->
      ...>   attempt = Agent.get_and_update(tries, &{&1, &1 + 1})
      ...>   if attempt < 2, do: {:error, :busy}, else: {:ok, :done}
      ...> end)
      {:ok, :done}

  `Tiebeam.Registry.register_with_retry/5` also accepts a policy.
  """

  alias Tiebeam.Arguments
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Retry.Outage

  @jitters [:none, :full, :equal, :decorrelated]

  defstruct attempts: 3, delay: 100, max: 5_000, jitter: :full

  @typedoc """
  A retry policy.

  - `attempts` - the maximum number of attempts, including the first.
  - `delay`, `max` - the initial and maximum delay, in milliseconds. The delay doubles after each
    attempt.
  - `jitter` - randomizes the delay, so that callers that failed together do not retry together:
    `:none`, `:full` (from zero to the full delay), `:equal` (at least half of it), or
    `:decorrelated` (from the initial delay to three times the previous one). The names follow M.
    Brooker, "Exponential Backoff and Jitter", AWS Architecture Blog, 2015.
  """
  @type t :: %__MODULE__{
          attempts: pos_integer,
          delay: non_neg_integer,
          max: non_neg_integer,
          jitter: :none | :full | :equal | :decorrelated
        }

  @doc """
  Builds a policy from the fields of `t:t/0`. The default is three attempts, with delays from 100
  ms to 5 s and `:full` jitter.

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
  Returns the `attempts - 1` retry delays, in milliseconds. `random` is a random source that
  returns numbers from 0.0 to 1.0.

      iex> policy = Tiebeam.Retry.new(attempts: 4, jitter: :equal)
      iex> Tiebeam.Retry.delays(policy, fn -> 0.0 end)
      [50, 100, 200]
  """
  @spec delays(t, (-> float)) :: [non_neg_integer]
  def delays(%__MODULE__{} = policy, random \\ &:rand.uniform/0) do
    {0, 0}
    |> Stream.unfold(&next_delay(policy, &1, random))
    |> Enum.to_list()
  end

  @doc false
  # Returns the next delay and position, or `nil` after the last attempt. A position is the number
  # of retries so far, with the latest delay.
  @spec next_delay(t, position, (-> float)) :: {non_neg_integer, position} | nil
        when position: {non_neg_integer, non_neg_integer}
  def next_delay(%__MODULE__{} = policy, position, random \\ &:rand.uniform/0) do
    {count, last} = position

    if count + 1 < policy.attempts do
      delay = delay(policy, count, last, random)
      {delay, {count + 1, delay}}
    end
  end

  defp delay(%{jitter: :decorrelated} = policy, _count, last, random) do
    high = 3 * max(last, policy.delay)
    min(policy.max, between(policy.delay, high, random))
  end

  defp delay(policy, count, _last, random) do
    # After 32 doublings, every delay has reached the maximum.
    base = min(policy.max, policy.delay * Integer.pow(2, min(count, 32)))

    case policy.jitter do
      :none -> base
      :full -> between(0, base, random)
      :equal -> between(div(base, 2), base, random)
    end
  end

  defp between(low, high, random), do: low + round((high - low) * random.())

  @doc """
  Calls `fun` until it returns anything but a retryable error or the attempts are exhausted,
  sleeping between attempts. Returns the last result. `{:error, reason}` is retryable if
  `retryable?` returns true for the reason.

  By default, only the [outages](Tiebeam.CircuitBreaker.html#module-failures) that certainly had
  no effect are retried, such as `:no_quorum` and `:unavailable`. After others, such as a timeout,
  the call may have taken effect, and only the caller knows whether a retry is safe.

  An outage that is raised, as by a Rust service, is retried only if it certainly had no effect and
  `retryable?` returns true for its reason. It is raised again after the last attempt. Other
  exceptions, exits and throws propagate immediately.

      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn -> {:error, :timeout} end)
      {:error, :timeout}
      iex> always = fn _ -> true end
      iex> Tiebeam.Retry.run(Tiebeam.Retry.new(delay: 1), fn -> {:error, :timeout} end, always)
      {:error, :timeout}
  """
  @spec run(t, (-> result), (term -> boolean)) :: result when result: term
  def run(%__MODULE__{} = policy, fun, retryable? \\ &Outage.retryable?/1),
    do: attempt(policy, fun, retryable?, {0, 0})

  defp attempt(policy, fun, retryable?, position) do
    case next_delay(policy, position) do
      nil ->
        fun.()

      {delay, position} ->
        case try_once(fun, retryable?) do
          {:done, result} ->
            result

          :retry ->
            FencedCall.sleep(delay)
            attempt(policy, fun, retryable?, position)
        end
    end
  end

  defp try_once(fun, retryable?) do
    fun.()
  catch
    :error, error ->
      if Outage.raised?(error, &(Outage.retryable?(&1) and retryable?.(&1))),
        do: :retry,
        else: :erlang.raise(:error, error, __STACKTRACE__)
  else
    {:error, reason} = result -> if retryable?.(reason), do: :retry, else: {:done, result}
    result -> {:done, result}
  end
end
