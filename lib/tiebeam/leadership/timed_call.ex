defmodule Tiebeam.Leadership.TimedCall do
  @moduledoc false
  # A call to a local server that enforces the request's timeout itself, by replying with an error.
  # The caller exits, as from `GenServer.call/3`, only if the server is down or hung.

  import Tiebeam.OTP, only: :macros

  # A server that takes this many milliseconds longer than the timeout is hung.
  @margin 5_000

  @spec call(pid | atom, request :: term, timeout :: non_neg_integer) :: term
  @dialyzer {:no_improper_lists, call: 3}
  def call(server, request, timeout) do
    pid = GenServer.whereis(server) || fail(:noproc, server, request, timeout)

    # `:gen_server.wait_response/2` would scan the caller's mailbox.
    monitor = :erlang.monitor(:process, pid, alias: :reply_demonitor)
    send(pid, gen_call({self(), alias_tag(monitor)}, request))

    # A pause of the VM would use up a single timer before the server could reply.
    with :timeout <- await(monitor, timeout),
         :timeout <- await(monitor, @margin),
         Process.demonitor(monitor),
         :timeout <- await(monitor, 0) do
      fail(:timeout, server, request, timeout)
    else
      {:reply, reply} -> reply
      {:down, reason} -> fail(reason, server, request, timeout)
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
