defmodule Tiebeam.Placement.Gate.Mailbox do
  @moduledoc false
  # Reads the mailbox of a gate's server. One that has exited, or is remote, has an empty mailbox.

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.OTP

  @spec size(pid | nil) :: non_neg_integer
  def size(pid), do: info(pid, :message_queue_len, 0)

  @spec count_casts(pid | nil) :: non_neg_integer
  def count_casts(pid), do: length(casts(pid))

  @doc """
  Returns the casts of a server that is killed next, in order. Unless it is `suspended?`, or can be
  suspended ahead of them, it may still start some, so only their number is returned.
  """
  @spec take_casts(pid | nil, suspended? :: boolean) :: {:ok, [term]} | {:lost, non_neg_integer}
  def take_casts(pid, suspended?) do
    case casts(pid) do
      casts when suspended? or casts == [] -> {:ok, casts}
      casts -> if OTP.suspend_ahead(pid), do: {:ok, casts(pid)}, else: {:lost, length(casts)}
    end
  end

  defp casts(pid), do: for(gen_cast(request) <- info(pid, :messages, []), do: request)

  defp info(pid, item, default) do
    case is_pid(pid) and node(pid) == node() and Process.info(pid, item) do
      {^item, value} -> value
      _unknown -> default
    end
  end
end
