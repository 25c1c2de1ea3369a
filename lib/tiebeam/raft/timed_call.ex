defmodule Tiebeam.Raft.TimedCall do
  @moduledoc false
  # A call whose wait can be extended, for a server that may have a reason to reply late.
  #
  # Every `receive` for the reply must be in this module, which creates the monitor. Otherwise it
  # would scan the caller's mailbox, as `:gen_server.wait_response/2` does.

  import Tiebeam.OTP, only: :macros

  # A server that takes this many milliseconds longer than the timeout is hung.
  @margin 5_000

  @typedoc "Runs when a wait ends without a reply. Decides whether to wait again, and how long."
  @type on_timeout :: (-> {:wait, non_neg_integer, on_timeout} | {:give_up, cause :: term})

  @doc """
  Calls a local server that enforces the request's timeout itself, by replying with an error. The
  caller exits, as from `GenServer.call/3`, only if the server is down or hung.
  """
  @spec call(pid | atom, request :: term, timeout :: non_neg_integer) :: term
  def call(server, request, timeout) do
    pid = GenServer.whereis(server) || fail(:noproc, server, request, timeout)

    # A pause of the VM would use up a single timer before the server could reply.
    case run(pid, request, timeout, fn -> {:wait, @margin, fn -> {:give_up, :timeout} end} end) do
      {:reply, reply} -> reply
      {_down_or_given_up, reason} -> fail(reason, server, request, timeout)
    end
  end

  @doc "Sends a `GenServer` request, and waits for the reply. No reply arrives after it returns."
  @spec run(pid | {atom, node}, request :: term, timeout :: non_neg_integer, on_timeout) ::
          {:reply, term} | {:down, reason :: term} | {:given_up, cause :: term}
  @dialyzer {:no_improper_lists, run: 4}
  def run(server, request, timeout, on_timeout) do
    monitor = :erlang.monitor(:process, server, alias: :reply_demonitor)
    send(server, gen_call({self(), alias_tag(monitor)}, request))
    wait(monitor, timeout, on_timeout)
  end

  defp wait(monitor, timeout, on_timeout) do
    with :timeout <- await(monitor, timeout) do
      case on_timeout.() do
        {:wait, timeout, on_timeout} ->
          wait(monitor, timeout, on_timeout)

        {:give_up, cause} ->
          Process.demonitor(monitor)
          with :timeout <- await(monitor, 0), do: {:given_up, cause}
      end
    end
  end

  defp await(monitor, timeout) do
    receive do
      {alias_tag(^monitor), reply} -> {:reply, reply}
      {:DOWN, ^monitor, :process, _pid, reason} -> {:down, reason}
    after
      timeout -> :timeout
    end
  end

  @spec fail(term, pid | atom, term, non_neg_integer) :: no_return
  defp fail(reason, server, request, timeout),
    do: exit({reason, {GenServer, :call, [server, request, timeout + @margin]}})
end
