defmodule Tiebeam.Server.RevocableCall do
  @moduledoc false
  # A call that has no effect if it times out, for requests that start a watch or a subscription.
  #
  # The request carries a flag, which only one side can take: the server before it handles the
  # request, or the caller at its timeout. A caller that is too late waits for the reply.

  alias Tiebeam.Raft.TimedCall

  @type flag :: :atomics.atomics_ref()

  # The wait is repeated after the server has taken the flag, in milliseconds.
  @wait 60_000

  @doc "Calls the local cluster server. Exits like `GenServer.call/3`."
  @spec call(atom, request :: term, timeout :: non_neg_integer) :: term
  def call(server, request, timeout \\ 5_000) do
    call = {GenServer, :call, [server, request, timeout]}
    pid = GenServer.whereis(server) || exit({:noproc, call})
    flag = :atomics.new(1, [])
    on_timeout = fn -> if take(flag), do: {:give_up, :timeout}, else: keep_waiting() end

    case TimedCall.run(pid, {:revocable, flag, request}, timeout, on_timeout) do
      {:reply, reply} -> reply
      {_down_or_given_up, reason} -> exit({reason, call})
    end
  end

  defp keep_waiting, do: {:wait, @wait, &keep_waiting/0}

  @doc "Takes a flag. Returns `false` if the other side already has."
  @spec take(flag) :: boolean
  def take(flag), do: :atomics.exchange(flag, 1, 1) == 0
end
