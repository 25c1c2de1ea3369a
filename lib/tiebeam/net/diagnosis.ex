defmodule Tiebeam.Net.Diagnosis do
  @moduledoc false
  # Diagnoses a failed connection. `net_kernel` gives no reason, so this module repeats its
  # checks: the node names, the host and epmd. That can block on DNS or epmd, so it runs in its
  # own tasks, where it does not delay the next dial.

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Discovery.Epmd
  alias Tiebeam.Net.{Naming, PortProbe}
  alias Tiebeam.Server.Contacts

  # Diagnosis timeout, in milliseconds. OTP has no timeout for an epmd request to an unresponsive
  # host, and Linux gives up after two minutes.
  @timeout 2_000

  # How long epmd may take to notice that a node has exited, in milliseconds. A Rust node uses the
  # same value.
  @epmd_unregister_delay 500

  @typedoc "The kind of failure, and its cause with the remedy."
  @type t :: {Native.dial_failure(), String.t()}

  @doc """
  Explains why a connect function, which takes the node as its last argument, failed. For a
  user-supplied function, the reason is unknown and nothing is checked.
  """
  @spec diagnose(Tiebeam.name(), {module, atom, [term]}, node) :: t
  def diagnose(cluster, {module, _function, _arguments}, node) when module in [Node, :net_kernel],
    do: diagnose(cluster, node)

  def diagnose(_cluster, {module, function, _arguments}, _node),
    do: {:unreachable, "#{inspect(module)}.#{function} gave no reason"}

  @doc """
  Returns within two seconds. Also reports to the cluster whether the node is known not to be
  running, or may be running but is unreachable.
  """
  @spec diagnose(Tiebeam.name(), node) :: t
  def diagnose(cluster, node) do
    {running?, diagnosis} =
      with nil <- name_problem(cluster, node),
           do: probe(node),
           else: (hint -> {true, {:rejected, hint}})

    Contacts.dial_failed(cluster, node, if(running?, do: :unreachable, else: :not_running))

    member? = Table.if_running(nil, fn -> Table.Members.get(cluster, node) end) != nil
    if member?, do: for_member(diagnosis, running?), else: diagnosis
  end

  @doc "Like `diagnose/2`, for any atom. Reports nothing to a cluster."
  @spec explain(atom) :: String.t()
  def explain(_node) when node() == :nonode@nohost, do: not_distributed()

  def explain(node) do
    with nil <- Naming.problem(node) do
      {_running?, {_failure, reason}} = probe(node)
      reason
    end
  end

  # A member's name, ports and cookie have worked before.
  defp for_member(_diagnosis, false = _running?),
    do: {:unreachable, "the node has exited; restart it, or stop listing it"}

  defp for_member({:rejected, _reason}, _running?) do
    {:rejected,
     "the node does not complete the handshake: it is frozen, or was restarted with another " <>
       "cookie or other TLS settings"}
  end

  defp for_member(diagnosis, _running?), do: diagnosis

  defp probe(node) do
    [_name, host] = node |> Atom.to_string() |> String.split("@", parts: 2)

    task =
      Task.async(fn ->
        found = locate(node)
        failure = if match?({:ok, _ip, _port}, found), do: :rejected, else: :unreachable
        {running?(host, found), {failure, describe(host, found)}}
      end)

    case Task.yield(task, @timeout) || Task.shutdown(task, :brutal_kill) do
      {:ok, found} ->
        found

      nil ->
        {true,
         {:unreachable, "#{host} did not respond: it is down or firewalled, or DNS is slow"}}
    end
  end

  # Only a reply proves that a node is not running. OTP also returns `:not_registered` if there is
  # no route to the host.
  defp running?(host, {:error, :not_registered}),
    do: :net_kernel.epmd_module() == :erl_epmd and Epmd.query(host) == {:error, :address}

  defp running?(_host, {:error, {:host, reason}}), do: reason == :timeout
  defp running?(_host, {:error, {:epmd, reason}}), do: reason != :econnrefused
  defp running?(_host, {:error, {:refused, _ip, _port}}), do: false
  defp running?(_host, _found), do: true

  defp locate(node) do
    with {:ok, ip, port} = found <- PortProbe.locate(node) do
      cond do
        PortProbe.probe_address({ip, port}) != :refusal ->
          found

        # epmd lists only running nodes, so either the port is blocked, or the node has just
        # exited and epmd is about to unregister it.
        uses_epmd?(node) ->
          Process.sleep(@epmd_unregister_delay)
          with ^found <- PortProbe.locate(node), do: {:error, {:closed, ip, port}}

        # Without epmd, every name resolves to an address, even if its node is not running.
        true ->
          {:error, {:refused, ip, port}}
      end
    end
  end

  defp uses_epmd?(node) do
    [name, host] = node |> Atom.to_string() |> String.split("@", parts: 2)
    Epmd.in_use?(name, host)
  end

  defp not_distributed, do: "this node is not distributed; #{Naming.advice()}"

  defp name_problem(_cluster, _node) when node() == :nonode@nohost, do: not_distributed()

  defp name_problem(cluster, node) do
    with problem when problem != nil <- Naming.mismatch(node) do
      Table.if_running(true, fn -> Table.Status.put_name_mismatch(cluster, node, problem) end)
      problem
    end
  end

  @doc "Returns whether this mix of short and long names is already logged for another node."
  @spec repeated?(Tiebeam.name(), node, reason :: String.t()) :: boolean
  def repeated?(cluster, node, reason) do
    first = Table.if_running(nil, fn -> Table.Status.name_mismatch(cluster) end)
    Naming.mismatch?(reason) and match?({other, _problem} when other != node, first)
  end

  defp describe(host, {:error, {:host, reason}}),
    do: "failed to resolve #{host} (#{inspect(reason)}); check the name, and DNS or /etc/hosts"

  # OTP's lookup returns the same error for an unregistered node and for a missing epmd.
  defp describe(host, {:error, :not_registered}) do
    case Epmd.names(host) do
      {:ok, _names} ->
        "the node is not registered with epmd on #{host}: it is not running, or has another " <>
          "name. To name it, #{Naming.advice()}"

      {:error, reason} ->
        describe(host, {:error, {:epmd, reason}})
    end
  end

  defp describe(host, {:error, {:epmd, reason}}),
    do:
      "failed to reach epmd on #{host} (#{inspect(reason)}): " <>
        if(reason == :econnrefused, do: loopback_hint(host), else: "") <>
        "no node is running there, it uses another ERL_EPMD_PORT, or a firewall blocks it"

  defp describe(host, {:error, {:refused, ip, port}}),
    do:
      "no node is listening at #{:inet.ntoa(ip)}, port #{port}; " <>
        loopback_hint(host) <> "start it, or correct its port"

  defp describe(host, {:error, {:closed, ip, port}}),
    do:
      "connection refused at #{:inet.ntoa(ip)}, port #{port}, although epmd lists the node; " <>
        loopback_hint(host) <> "publish the port, or open the firewall"

  defp describe(_host, {:error, :not_tcp}), do: "the node did not respond"

  defp describe(host, {:ok, ip, port}) do
    [_name, own_host] = node() |> Atom.to_string() |> String.split("@", parts: 2)

    advice =
      if address?(host) and not address?(own_host),
        do:
          "the node was dialled by its address, but if it has a host name like #{node()}, it " <>
            "answers only to that; put the address in node names, or discover names with " <>
            "Tiebeam.Discovery.SRV. Otherwise check the cookie, TLS and the firewall",
        else:
          "check for a cookie mismatch (the most common cause), a node with another host " <>
            "name, a mix of short and long names, TLS on one side only, or a firewall"

    "connection not accepted at #{:inet.ntoa(ip)}, port #{port}; #{advice}"
  end

  defp loopback_hint(host) when host in ["127.0.0.1", "::1", "localhost"], do: ""

  defp loopback_hint(_host),
    do:
      "if the node listens only on loopback, put this address in its name and let it listen " <>
        "there; otherwise "

  defp address?(host),
    do: match?({:ok, _ip}, :inet.parse_strict_address(String.to_charlist(host)))
end
