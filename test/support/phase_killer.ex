defmodule Support.PhaseKiller do
  @moduledoc """
  Runs on a BEAM peer, and kills another node at a given step of the `global` protocol: when a
  message has arrived from it but is still unread, or has just been sent to it.
  """

  @doc """
  Waits for a message (`:set_lock`, `:lock_set`, ...) that is `:received` from `node` or `:sent`
  to it, and then kills the program `os_pid`. Returns a pid for `killed?/1`.
  """
  def start(direction, tag, node, os_pid) do
    caller = self()
    pid = spawn(fn -> prepare(caller, {direction, tag, node}, os_pid) end)
    receive do: ({:ready, ^pid} -> pid)
  end

  def killed?(pid) do
    send(pid, {:killed?, self()})

    receive do
      {^pid, killed} -> killed
    after
      5_000 -> :no_answer
    end
  end

  defp prepare(caller, trigger, os_pid) do
    server = Process.whereis(:global_name_server)

    # Start the shell in advance to minimize the kill latency.
    shell =
      Port.open({:spawn_executable, "/bin/sh"}, [
        :binary,
        args: ["-c", "read x; kill -KILL #{os_pid}; echo done"]
      ])

    # The locker and the registrar are linked to the server, and send through separate processes.
    {:links, links} = Process.info(server, :links)
    for pid <- [server | links], is_pid(pid), do: :erlang.trace(pid, true, [:send, :set_on_spawn])
    :erlang.trace(server, true, [:receive])
    send(caller, {:ready, self()})
    wait(trigger, shell, server)
  end

  defp wait(trigger, shell, server) do
    receive do
      {:trace, ^server, :receive, message} ->
        if received(message) == trigger,
          do: kill(shell, server),
          else: wait(trigger, shell, server)

      {:trace, _, :send, message, to} ->
        if sent(message, to) == trigger,
          do: kill(shell, server),
          else: wait(trigger, shell, server)

      {:killed?, from} ->
        send(from, {self(), false})
        wait(trigger, shell, server)

      _ ->
        wait(trigger, shell, server)
    end
  end

  defp kill(shell, server) do
    :erlang.suspend_process(server)
    Port.command(shell, "\n")
    receive do: ({^shell, {:data, _}} -> :ok)
    :erlang.resume_process(server)
    :erlang.trace(:all, false, [:send, :receive, :set_on_spawn])
    receive do: ({:killed?, from} -> send(from, {self(), true}))
  end

  defp received(message) do
    with {tag, node} <- message_tag(message), do: {:received, tag, node}
  end

  # Most messages go to registered names, except the locker's replies to lockers and to calls.
  defp sent(message, {:global_name_server, node}),
    do: with({tag, _} <- message_tag(message), do: {:sent, tag, node})

  defp sent(_, _), do: :other

  defp message_tag({:"$gen_call", {from, _}, {request, _}}) when is_pid(from),
    do: {request, node(from)}

  defp message_tag({:"$gen_cast", {:lock_set, locker, _, _, _}}), do: {:lock_set, node(locker)}
  defp message_tag({:"$gen_cast", {:init_connect, _, node, _}}), do: {:init_connect, node}

  defp message_tag({:"$gen_cast", cast}) when tuple_size(cast) > 1,
    do: {elem(cast, 0), elem(cast, 1)}

  defp message_tag({tag, node, _, _}) when is_atom(tag), do: {tag, node}
  defp message_tag(_), do: :other
end
