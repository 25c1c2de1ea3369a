defmodule Tiebeam.Descendants.FencedCall do
  @moduledoc false
  # A call that does not return while its caller has a hold (`Tiebeam.Descendants.Suspender`), so
  # that the caller counts as suspended although it is in a callback.
  #
  # The caller marks the call in its process dictionary. It removes the mark before it looks for
  # holds, and a holder places its hold before it looks for the mark. A call that a holder has
  # seen therefore cannot return unnoticed.
  #
  # Early in the margin a call still returns, because a process between messages outlasts any
  # outage. So does one that has timed out, until the deadline: its caller would otherwise be
  # stopped.

  alias Tiebeam.Descendants
  alias Tiebeam.Descendants.Suspender

  # How often a held caller checks its holds, in milliseconds.
  @poll_interval 25

  # Maximum delay of a VM timer, in milliseconds.
  @max_timeout 0xFFFFFFFF

  @doc "Runs `call`, which must run no user code. A nested call keeps the outer timeout."
  @spec run(timeout, (-> result)) :: result when result: term
  def run(timeout, call) do
    if Process.get(__MODULE__) do
      tap(call.(), fn _result -> await_lease() end)
    else
      # Any number is less than an atom.
      Process.put(__MODULE__, now() + min(timeout, @max_timeout))

      try do
        call.()
      after
        finish()
      end
    end
  end

  @doc "Waits until the running call may continue. It must do so before it sends a request again."
  @spec await_lease :: :ok
  def await_lease do
    if status(Process.get(__MODULE__)) == :held do
      Process.sleep(@poll_interval)
      await_lease()
    else
      :ok
    end
  end

  @doc """
  Returns when the call that a local process is in times out, in monotonic milliseconds, or `nil`.
  """
  @spec expiry(pid) :: integer | nil
  def expiry(pid), do: Descendants.dictionary_value(pid, __MODULE__)

  defp finish do
    expiry = Process.delete(__MODULE__)

    case status(expiry) do
      :free ->
        :ok

      :settling ->
        Suspender.report(self(), :woken)

      :held ->
        Process.put(__MODULE__, expiry)
        # A holder may have checked the timeout while the mark was missing.
        Suspender.report(self(), :timeout)
        await_lease()
        finish()
    end
  end

  defp status(expiry) do
    case Suspender.times(self()) do
      nil ->
        :free

      {settle_until, deadline} ->
        now = now()
        if now < settle_until or (now >= expiry and now < deadline), do: :settling, else: :held
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
