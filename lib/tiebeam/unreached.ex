defmodule Tiebeam.Unreached do
  @moduledoc false
  # Diagnoses a failed connection. `net_kernel` gives no reason, so this module repeats its
  # checks: the node names, the host and epmd. That can block on DNS or epmd, so it runs in its
  # own tasks, where it does not delay the next dial.

  alias Tiebeam.{Hosts, Table}
  alias Tiebeam.Discovery.Epmd
  alias Tiebeam.Server.Contacts

  # Diagnosis timeout, in milliseconds. OTP has no timeout for an epmd request to an unresponsive
  # host, and Linux gives up after two minutes.
  @limit 2_000

  # How long epmd may take to notice that a node has exited, in milliseconds. A Rust node uses the
  # same value.
  @forgetting 500

  @doc """
  Explains why a connect function, which takes the node as its last argument, failed. For a
  user-supplied function, the reason is unknown and nothing is checked.
  """
  @spec why(Tiebeam.name(), {module, atom, [term]}, node) :: String.t()
  def why(cluster, {module, _function, _arguments}, node) when module in [Node, :net_kernel],
    do: why(cluster, node)

  def why(_cluster, {module, function, _arguments}, _node),
    do: "#{inspect(module)}.#{function} gave no reason"

  @doc """
  Returns the cause and the remedy, within two seconds. Also reports to the cluster whether the
  node is known not to be running, or may be running but is unreachable.
  """
  @spec why(Tiebeam.name(), node) :: String.t()
  def why(cluster, node) do
    [_name, host] = node |> Atom.to_string() |> String.split("@", parts: 2)

    {runs?, why} =
      with :alike <- form(host), do: look(host, node), else: (what_to_do -> {true, what_to_do})

    if runs?, do: Table.Readiness.put_missed(cluster), else: Contacts.not_running(cluster, node)
    why
  end

  defp look(host, node) do
    task =
      Task.async(fn ->
        found = locate(node)
        {runs?(host, found), located(host, found)}
      end)

    case Task.yield(task, @limit) || Task.shutdown(task, :brutal_kill) do
      {:ok, found} -> found
      nil -> {true, "#{host} did not respond: it is down or firewalled, or DNS is slow"}
    end
  end

  # Only a reply proves that a node is not running. OTP also returns `:not_registered` if there is
  # no route to the host.
  defp runs?(host, {:error, :not_registered}),
    do: :net_kernel.epmd_module() == :erl_epmd and Epmd.ask(host) == {:error, :address}

  defp runs?(_host, {:error, {:host, reason}}), do: reason == :timeout
  defp runs?(_host, {:error, {:epmd, reason}}), do: reason != :econnrefused
  defp runs?(_host, {:error, {:refused, _ip, _port}}), do: false
  defp runs?(_host, _found), do: true

  defp locate(node) do
    with {:ok, ip, port} = found <- Hosts.locate(node) do
      cond do
        Hosts.ask_host({ip, port}) != :refusal ->
          found

        # epmd lists only running nodes, so either the port is blocked, or the node has just
        # exited and epmd is about to unregister it.
        asks_epmd?(node) ->
          Process.sleep(@forgetting)
          with ^found <- Hosts.locate(node), do: {:error, {:closed, ip, port}}

        # Without epmd, every name resolves to an address, even if its node is not running.
        true ->
          {:error, {:refused, ip, port}}
      end
    end
  end

  defp asks_epmd?(node) do
    [name, host] =
      node |> Atom.to_string() |> String.split("@", parts: 2) |> Enum.map(&String.to_charlist/1)

    # Zero means that no common port is configured.
    :net_kernel.epmd_module() == :erl_epmd and
      :erl_epmd.listen_port_please(name, host) == {:ok, 0}
  end

  defp form(_host) when node() == :nonode@nohost,
    do: "this node is not distributed; start it with --name or --sname"

  # Compares name types like `inet_tcp_dist`: an IP address counts as a long name.
  defp form(host) do
    long? = String.contains?(host, [".", ":"])

    case :net_kernel.longnames() do
      true when not long? ->
        "short and long node names cannot connect: #{host} is a short host name, " <>
          "but #{node()} uses long names. " <>
          "Start both with --name, or both with --sname"

      false when long? ->
        "short and long node names cannot connect: #{host} is a long host name, " <>
          "but #{node()} uses short names. " <>
          "Start both with --name, or both with --sname"

      _alike ->
        :alike
    end
  end

  defp located(host, {:error, {:host, reason}}),
    do: "failed to resolve #{host} (#{inspect(reason)}); check the name, and DNS or /etc/hosts"

  # OTP's lookup returns the same error for an unregistered node and for a missing epmd.
  defp located(host, {:error, :not_registered}) do
    case Epmd.names(host) do
      {:ok, _names} ->
        "the node is not registered with epmd on #{host}; start it with --name or --sname"

      {:error, reason} ->
        located(host, {:error, {:epmd, reason}})
    end
  end

  defp located(host, {:error, {:epmd, reason}}),
    do:
      "failed to reach epmd on #{host} (#{inspect(reason)}): no node is running there, " <>
        "it uses another ERL_EPMD_PORT, or a firewall blocks it"

  defp located(_host, {:error, {:refused, ip, port}}),
    do: "no node is listening at #{:inet.ntoa(ip)}, port #{port}; start it, or correct its port"

  defp located(_host, {:error, {:closed, ip, port}}),
    do:
      "connection refused at #{:inet.ntoa(ip)}, port #{port}, although epmd lists the node; " <>
        "publish the port, or open the firewall"

  defp located(_host, {:error, :not_tcp}), do: "the node did not respond"

  defp located(_host, {:ok, ip, port}),
    do:
      "connection not accepted at #{:inet.ntoa(ip)}, port #{port}; " <>
        "check for a cookie mismatch (the most common cause, shown in that node's log), " <>
        "TLS on one side only, or a firewall"
end
