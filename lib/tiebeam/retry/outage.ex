defmodule Tiebeam.Retry.Outage do
  @moduledoc false
  # Which errors are outages, for retries and circuit breakers. The shared vectors in
  # `outages.txt` keep this list equal to that of Rust's `Failure`.

  @retryable ~w(busy no_owner no_quorum no_worker noconnection noproc overloaded restoring
                unavailable)a

  # The request may have had an effect, or a retry would not help.
  @other ~w(lost not_started stopped timeout unknown unreadable)a

  @doc "Returns whether the request certainly had no effect, and may soon succeed."
  @spec retryable?(term) :: boolean
  def retryable?({tag, _detail}) when tag in [:busy, :noconnection, :not_founded], do: true
  def retryable?({:full, :outstanding}), do: true
  def retryable?({tag, text}) when tag in [:draining, :full, :overloaded], do: is_binary(text)
  def retryable?({:bad_handle, :unreachable}), do: true
  def retryable?({:not_started, reason}), do: retryable?(reason)
  def retryable?(reason), do: reason in @retryable

  @doc "Returns whether the reason of an error is an outage."
  @spec outage?(term) :: boolean
  def outage?({:down, reason}), do: not rejection?(reason)
  def outage?({:erpc, cause}), do: cause in [:noconnection, :timeout]
  def outage?({:partial, skipped}), do: is_list(skipped)
  def outage?({:not_started, reason}), do: outage?(reason)
  def outage?(reason), do: reason in @other or retryable?(reason)

  @doc "Returns whether a Rust server failed a call with this exit reason, and keeps running."
  @spec rejection?(term) :: boolean
  def rejection?({tag, text}) when tag in [:bad_request, :bad_reply], do: is_binary(text)
  def rejection?(reason), do: match?({:"$tiebeam_version", _expected, _got}, reason)

  @doc """
  Returns whether a raised error reports an outage whose reason satisfies the predicate. Returns
  false if the predicate fails, so that the caller raises the original error.
  """
  @spec raised?(term, (term -> boolean)) :: boolean
  def raised?(error, predicate) do
    reason = reason(error)
    outage?(reason) and predicate.(reason)
  catch
    _kind, _reason -> false
  end

  defp reason(%Tiebeam.Error{reason: reason}), do: reason
  defp reason(%Tiebeam.RustService.Error{reason: reason}), do: reason
  defp reason({:erpc, _cause} = reason), do: reason

  # A Rust node refused to start the function, so there is no stack trace.
  defp reason({:exception, {tag, _text} = reason, []}) when tag in [:draining, :overloaded],
    do: reason

  defp reason(_other), do: nil
end
