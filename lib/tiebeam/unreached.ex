defmodule Tiebeam.Unreached do
  @moduledoc false
  # Finds out why there is no connection to a node. `net_kernel` only says that there is none, so this module checks the same things: the
  # names, the host, and epmd. That may wait for DNS and epmd, so it runs in tasks: not in those that dial, because the next dial must not
  # wait for a reason.

  alias Tiebeam.{Hosts, Table}
  alias Tiebeam.Discovery.Epmd
  alias Tiebeam.Server.Contacts

  # The time for finding a reason, in milliseconds. OTP has no limit for a question to an epmd whose host is silent: Linux gives up after
  # two minutes.
  @limit 2_000

  # The time that epmd may take to notice that a node has ended, in milliseconds. On a Rust node it is the same.
  @forgetting 500

  @doc """
  Returns why this function, which gets the node as its last argument, did not connect to it. If the function is the user's own, the
  reason is unknown, and nothing is checked.
  """
  @spec why(Tiebeam.name(), {module, atom, [term]}, node) :: String.t()
  def why(cluster, {module, _function, _arguments}, node) when module in [Node, :net_kernel],
    do: why(cluster, node)

  def why(_cluster, {module, function, _arguments}, _node),
    do: "#{inspect(module)}.#{function} says no more than that"

  @doc """
  Returns what is wrong, and what to do about it. Takes at most two seconds. Tells the
  cluster whether the node is known not to run, or may run and is missed.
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
      nil -> {true, "#{host} does not answer: it is off, a firewall is between, or DNS is slow"}
    end
  end

  # Only a reply proves that a node does not run. OTP also returns `:not_registered` for a host
  # that it has no route to.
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

        # epmd knows only nodes that run. So the port is closed to this one, or the node has just ended, and epmd is about to forget it.
        asks_epmd?(node) ->
          Process.sleep(@forgetting)
          with ^found <- Hosts.locate(node), do: {:error, {:closed, ip, port}}

        # Without epmd every name has an address, also that of a node that does not run.
        true ->
          {:error, {:refused, ip, port}}
      end
    end
  end

  defp asks_epmd?(node) do
    [name, host] =
      node |> Atom.to_string() |> String.split("@", parts: 2) |> Enum.map(&String.to_charlist/1)

    # Zero says that the nodes have no common port.
    :net_kernel.epmd_module() == :erl_epmd and
      :erl_epmd.listen_port_please(name, host) == {:ok, 0}
  end

  defp form(_host) when node() == :nonode@nohost,
    do: "this node has no name, so it connects to nobody: start it with --name or --sname"

  # Compares the forms of the names like `inet_tcp_dist`: an address counts as a long name.
  defp form(host) do
    long? = String.contains?(host, [".", ":"])

    case :net_kernel.longnames() do
      true when not long? ->
        "#{host} is the host of a short name, and #{node()} has a long one; nodes of the two forms do not connect. " <>
          "Start both with --name, or both with --sname"

      false when long? ->
        "#{host} is the host of a long name, and #{node()} has a short one; nodes of the two forms do not connect. " <>
          "Start both with --name, or both with --sname"

      _alike ->
        :alike
    end
  end

  defp located(host, {:error, {:host, reason}}),
    do:
      "there is no address for the host #{host} (#{inspect(reason)}): look at the name, and at DNS or /etc/hosts"

  # OTP's look-up gives the same answer if epmd does not know the node, and if there is no epmd.
  defp located(host, {:error, :not_registered}) do
    case Epmd.names(host) do
      {:ok, _names} ->
        "no node of that name runs on #{host}, as its epmd knows: start it, with --name or --sname"

      {:error, reason} ->
        located(host, {:error, {:epmd, reason}})
    end
  end

  defp located(host, {:error, {:epmd, reason}}),
    do:
      "no epmd answers on #{host} (#{inspect(reason)}): no node runs there, it has another ERL_EPMD_PORT, or a firewall is between"

  defp located(_host, {:error, {:refused, ip, port}}),
    do: "no node listens at #{:inet.ntoa(ip)}, port #{port}: start it, or correct its port"

  defp located(_host, {:error, {:closed, ip, port}}),
    do:
      "its epmd knows it, but #{:inet.ntoa(ip)} refuses connections to its port #{port}: publish the port, or correct the firewall"

  defp located(_host, {:error, :not_tcp}), do: "it does not answer"

  defp located(_host, {:ok, ip, port}),
    do:
      "it should listen at #{:inet.ntoa(ip)}, port #{port}, and does not take the connection: most often its cookie is another one, " <>
        "as its log says then; or one of the two uses TLS, or a firewall is between"
end
