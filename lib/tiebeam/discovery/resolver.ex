defmodule Tiebeam.Discovery.Resolver do
  @moduledoc false
  # Resolves all addresses or SRV targets of a DNS name. Blocking.
  #
  # The system's resolver hides a failed search domain, so its list can look complete when it is
  # not. It also prefers `/etc/hosts`, where a container that is named like its service finds only
  # itself. So it serves the names that DNS denies, and only if it lists another machine: a node
  # that finds itself alone may bootstrap.

  alias Tiebeam.Discovery.Name
  alias Tiebeam.Discovery.Resolver.{Conf, Exchange}
  alias Tiebeam.Native

  # Timeout per query for a server in `:nameservers`, in milliseconds.
  @query_timeout 2_000

  # Maximum of the option `timeout` in resolv.conf, in seconds. It is also the default, and leaves
  # time for a third server.
  @max_timeout 5

  # Number of times that a query is sent to each server.
  @rounds 2

  # How long the queries for one candidate may take, across all servers, in milliseconds.
  @silence_timeout 15_000

  # How long a candidate may take before the rest of the search list is queried too, in
  # milliseconds. A silent server then costs its timeout once, and still comes first for each.
  @head_start 500

  # Timeout for the system's resolver, in milliseconds. Its other sources are local, and DNS has had
  # its turn.
  @system_timeout 2_000

  # The server of a resolv.conf that names none.
  @local_server {{127, 0, 0, 1}, 53}

  @typedoc "Name servers to query, or `nil` for the system's."
  @type servers :: [{:inet.ip_address(), :inet.port_number()}] | nil

  @typedoc """
  The records. `:some` marks a partial result, after a failed query or a truncated response.
  """
  @type result(record) :: {:ok | :some, [record]} | {:error, {type :: atom, reason :: term}}

  @typedoc """
  How to treat an empty result when queries fail for some search list candidates. With `:every`,
  the records may be under any candidate. With `:first`, the response for the first candidate is
  conclusive. `:first` also applies when the unexpanded name is tried first.
  """
  @type trust :: :every | :first

  @doc "Returns all IPv4 and IPv6 addresses of a name."
  @spec addresses(String.t(), servers, trust) :: result(:inet.ip_address())
  def addresses(name, servers, trust \\ :every) do
    {status, found} = result = lookup(name, [:a, :aaaa], servers, trust)
    literal? = literal?(name)

    with true <- servers == nil and (status == :error or found == []),
         true <- literal? or (status == :ok and not own_host?(name)),
         [_ | _] = addresses <- system_addresses(name),
         true <- literal? or Enum.any?(addresses, &remote?/1) do
      {if(status == :ok, do: :ok, else: :some), addresses}
    else
      _no_other_source -> result
    end
  end

  defp literal?(name) do
    :string.equal(name, "localhost", true) or
      match?({:ok, _address}, :inet.parse_strict_address(to_charlist(name)))
  end

  # Whether an address is known to be another machine's.
  defp remote?({127, _, _, _}), do: false
  defp remote?({0, 0, 0, 0, 0, 0, 0, 1}), do: false

  defp remote?(address) do
    bound = with {:ok, socket} <- :gen_udp.open(0, ip: address), do: :gen_udp.close(socket)
    bound == {:error, :eaddrnotavail}
  end

  defp own_host?(name) do
    {:ok, short} = :inet.gethostname()
    Enum.any?([short, :net_adm.localhost()], &:string.equal(name, &1, true))
  end

  defp system_addresses(name) do
    resolve = &:inet.getaddrs(to_charlist(name), &1)
    options = [max_concurrency: 2, timeout: @system_timeout, on_timeout: :kill_task]

    for {:ok, {:ok, addresses}} <- Task.async_stream([:inet, :inet6], resolve, options),
        address <- addresses,
        not match?({0, 0, 0, 0, 0, 0xFFFF, _, _}, address),
        uniq: true,
        do: address
  end

  @doc "Returns the targets of all SRV records of a name."
  @spec targets(String.t(), servers, trust) :: result(String.t())
  def targets(name, servers, trust \\ :every) do
    with {status, records} when is_list(records) <- lookup(name, [:srv], servers, trust),
         do: {status, for({_priority, _weight, _port, target} <- records, do: to_string(target))}
  end

  defp lookup(name, types, nil, trust) do
    # The system configuration may have changed since the last lookup.
    Tiebeam.OTP.refresh_resolver()
    settings = :inet.get_rc()
    conf = Conf.read(settings[:resolv_conf])
    domains = Conf.domains(conf) || settings[:search] || [settings[:domain] || ""]
    domains = Enum.map(domains, &to_string/1)
    names = Native.discovery_full_names(name, domains, Conf.number(conf, "ndots", 1))
    trust = if hd(names) == name, do: :first, else: trust
    seconds = conf |> Conf.number("timeout", @max_timeout) |> max(1) |> min(@max_timeout)
    # An inetrc file overrides resolv.conf.
    timing = for {key, value} <- timing(1_000 * seconds), do: {key, settings[key] || value}
    tcp = [usevc: settings[:usevc] || Conf.tcp?(conf)]
    search(names, types, [nameservers: system_servers(conf)] ++ tcp ++ timing, trust)
  end

  defp lookup(name, types, servers, trust) do
    options = [nameservers: servers] ++ timing(@query_timeout)
    search([String.trim_trailing(name, ".")], types, options, trust)
  end

  defp system_servers(conf),
    do: with([] <- Conf.scoped_servers(conf) || Tiebeam.OTP.nameservers(), do: [@local_server])

  # Each server gets `timeout / retry` in the first round, and twice that in the next.
  defp timing(timeout), do: [timeout: @rounds * timeout, retry: @rounds]

  # Returns the records of the first candidate that has any. If an earlier candidate failed, it
  # may have records too, so the result is `:some`. If no candidate has records, returns the
  # failure, unless `trust` is `:known`: `:first` becomes `:known` once the first candidate gets a
  # response.
  defp search(names, types, options, trust, failure \\ nil)
  defp search([], _types, _options, _trust, nil), do: {:ok, []}
  defp search([], _types, _options, :known, _failure), do: {:some, []}
  defp search([], _types, _options, _trust, failure), do: {:error, failure}

  defp search([name | names], types, options, trust, failure) do
    task = start(name, types, options)

    {results, names} =
      case Task.yield(task, @head_start) do
        {:ok, results} ->
          {results, names}

        nil ->
          names = Enum.map(names, &start(&1, types, options))
          {Task.await(task, :infinity), names}
      end

    failed =
      for {type, {status, reason}} when status != :ok <- results,
          do: {type, if(status == :truncated, do: :truncated, else: reason)}

    case for(
           {_type, {status, records}} when status != :error <- results,
           record <- records,
           do: record
         ) do
      [] ->
        failure = failure || List.first(failed)
        trust = if trust == :first and failure == nil, do: :known, else: trust
        search(names, types, options, trust, failure)

      records ->
        for %Task{} = unneeded <- names, do: Task.shutdown(unneeded, :brutal_kill)
        {if(failed == [] and failure == nil, do: :ok, else: :some), records}
    end
  end

  # Starts the queries for a candidate, unless they are running.
  defp start(%Task{} = running, _types, _options), do: running

  defp start(name, types, options) do
    name = to_charlist(name)
    deadline = System.monotonic_time(:millisecond) + @silence_timeout

    Task.async(fn ->
      types
      |> Enum.map(&Task.async(fn -> {&1, Exchange.resolve(name, &1, options, deadline)} end))
      |> Task.await_many(:infinity)
    end)
  end

  @doc """
  Returns the option schema shared by the DNS strategies, for `Tiebeam.Discovery.options!/3`.
  """
  @spec options() :: [{atom, default :: term, (term -> boolean), String.t()}]
  def options do
    [
      {:basename, nil, &Name.basename?/1, "the name of a node before the @"},
      {:nameservers, nil, &servers?/1, "a list of {address, port}"}
    ]
  end

  defp servers?(nil), do: true

  defp servers?(servers) when is_list(servers) and servers != [] do
    Enum.all?(servers, fn
      {address, port} -> :inet.is_ip_address(address) and port in 1..0xFFFF
      _other -> false
    end)
  end

  defp servers?(_other), do: false
end
