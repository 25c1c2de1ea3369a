defmodule Tiebeam.Discovery.Epmd do
  @moduledoc """
  Finds the nodes that are registered with epmd on given hosts, like OTP's `:net_adm.world/0`.

      {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Epmd, hosts: ["10.0.0.1", "10.0.0.2"], matching: "app*"}]}

  Nodes are called `alive@host` with the host as given here, so write each host as in the nodes' names. epmd does not distinguish hidden
  nodes from visible ones: shells, tools and other Erlang programs such as RabbitMQ are found as well, unless `:matching` excludes them. A
  foreign node that is found keeps the first node unready. The port of epmd is the one that this node uses: `ERL_EPMD_PORT`, or 4369.

  A host without an epmd or without an address has no nodes. If a host does not answer, and nobody is found on the others, the search has
  failed: this node may be cut off. Start the machines of the first voters together: while a listed machine is off, a node that finds nobody
  is not ready.

  ## Options

  - `:hosts` (a list of strings) - The hosts to ask. Required.
  - `:matching` (a string) - The name before the `@`, or its beginning followed by `*`. Default: `"*"`, all names.

  The options of all discoveries apply as well: see `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Discovery, Hosts}
  alias Tiebeam.Discovery.Name

  # The time that the epmd of one host may take, in milliseconds, and the number of hosts that are asked at a time.
  @answer_time 10_000
  @at_a_time 16

  @impl true
  def init(options) do
    Discovery.options!(__MODULE__, options, [
      {:hosts, nil, &hosts?/1, "a list of hosts"},
      {:matching, "*", &is_binary/1, "a string"}
    ])
  end

  @doc "Asks the epmd of a host for its nodes. OTP looks up only the IPv4 address of a name, but takes any address."
  @spec names(String.t()) :: {:ok, [{charlist, port :: non_neg_integer}]} | {:error, term}
  def names(host) do
    host = to_charlist(host)

    with {:error, reason} when reason != :address <- :net_adm.names(host),
         {:ok, address} <- :inet.getaddr(host, :inet6),
         do: :net_adm.names(address)
  end

  @impl true
  def find(%{hosts: hosts, matching: pattern} = state) do
    answers =
      Task.async_stream(hosts, &ask/1,
        timeout: @answer_time,
        on_timeout: :kill_task,
        max_concurrency: @at_a_time
      )

    answers = Enum.zip(hosts, answers)

    names =
      for {host, {:ok, {:ok, entries}}} <- answers,
          {alive, _port} <- entries,
          alive = to_string(alive) do
        if Name.matches?(pattern, alive), do: [Name.at_host(alive, host)], else: []
      end

    names = Enum.concat(names)

    failed =
      for {host, answer} <- answers,
          not match?({:ok, {:ok, _}}, answer),
          do: {host, reason(answer)}

    failure = {:no_epmd, failed}

    cond do
      failed == [] -> {:ok, names, state}
      # A host that is down hides its own nodes, but not those of others.
      Enum.any?(names, &(&1 != Atom.to_string(node()))) -> {:some, names, state}
      # Who finds nobody else may be cut off from that host.
      names != [] and nobody?(failure) -> {:some, names, state}
      true -> {:error, failure, state}
    end
  end

  @doc false
  # Whether a search failed because the hosts have no nodes: they refuse, or there are no such hosts yet. The first node of a cluster gets
  # that from all others.
  @spec nobody?(reason :: term) :: boolean
  def nobody?({:no_epmd, failed}),
    do: Enum.all?(failed, &match?({_host, reason} when reason in [:econnrefused, :nxdomain], &1))

  def nobody?(_reason), do: false

  @doc false
  # OTP returns `:address` for a host that refuses, and for one that does not answer.
  @spec ask(String.t()) :: {:ok, [{charlist, port :: non_neg_integer}]} | {:error, term}
  def ask(host) do
    with {:error, :address} = silence <- names(host),
         do:
           if(Enum.any?([:inet, :inet6], &refuses?(host, &1)),
             do: {:error, :econnrefused},
             else: silence
           )
  end

  defp refuses?(host, family) do
    case :inet.getaddr(to_charlist(host), family) do
      {:ok, ip} -> Hosts.ask_host({ip, port()}) == :refusal
      {:error, _no_address} -> false
    end
  end

  # The VM gets the argument from ERL_EPMD_PORT.
  defp port do
    case :init.get_argument(:epmd_port) do
      {:ok, [[port | _] | _]} -> List.to_integer(port)
      :error -> 4369
    end
  end

  defp reason({:ok, {:error, reason}}), do: reason
  defp reason({:exit, reason}), do: reason

  defp hosts?(hosts), do: is_list(hosts) and Enum.all?(hosts, &is_binary/1)
end
