defmodule Tiebeam.Discovery.Resolver do
  @moduledoc false
  # Resolves all addresses or SRV targets of a DNS name. Blocking.
  #
  # `:inet_res.resolve/5` always queries the servers, and retries over TCP if a response is
  # truncated. `:inet_res.getbyname/3` would also apply the search list, but it reads from a
  # 100-record cache, which evicts some records of a response to store the others.

  alias Tiebeam.Discovery.Name
  alias Tiebeam.Discovery.Resolver.TCP
  alias Tiebeam.Native

  # Query timeout, in milliseconds, and number of attempts for the servers in `:nameservers`. The
  # system's name servers use inet's own options.
  @query_timeout 2_000
  @retries 2

  # Overall lookup timeout across all servers and search domains, in milliseconds.
  @lookup_timeout 15_000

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
  def addresses(name, servers, trust \\ :every), do: lookup(name, [:a, :aaaa], servers, trust)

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

    if Enum.any?([:nameservers, :alt_nameservers], &List.keymember?(settings, &1, 0)) do
      search = for domain <- settings[:search] || [settings[:domain] || ""], do: to_string(domain)
      names = Native.discovery_full_names(name, search, ndots(settings[:resolv_conf]))
      trust = if hd(names) == name, do: :first, else: trust
      search(names, types, [servfail_retry_timeout: 0], deadline(), trust)
    else
      {:error, {hd(types), :no_name_server}}
    end
  end

  defp lookup(name, types, servers, trust) do
    options = [
      nameservers: servers,
      timeout: @query_timeout,
      retry: @retries,
      servfail_retry_timeout: 0
    ]

    search([String.trim_trailing(name, ".")], types, options, deadline(), trust)
  end

  # inet does not read the option `ndots` of resolv.conf. In pods it is 5.
  defp ndots(file) do
    with true <- file not in [nil, ~c""],
         {:ok, text} <- File.read(file),
         [_ | _] = options <-
           Regex.scan(~r/^options\s.*\bndots:(\d+)/m, text, capture: :all_but_first) do
      options |> List.last() |> hd() |> String.to_integer()
    else
      _unset -> 1
    end
  end

  # Returns the records of the first candidate that has any. If an earlier candidate failed, it
  # may have records too, so the result is `:some`. If no candidate has records, returns the
  # failure, unless `trust` is `:known`: `:first` becomes `:known` once the first candidate gets a
  # response.
  defp search(names, types, options, deadline, trust, failure \\ nil)
  defp search([], _types, _options, _deadline, _trust, nil), do: {:ok, []}
  defp search([], _types, _options, _deadline, :known, _failure), do: {:some, []}
  defp search([], _types, _options, _deadline, _trust, failure), do: {:error, failure}

  defp search([name | names], types, options, deadline, trust, failure) do
    results = for type <- types, do: {type, query(name, type, options, deadline)}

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
        search(names, types, options, deadline, trust, failure)

      records when failed == [] and failure == nil ->
        {:ok, records}

      records ->
        {:some, records}
    end
  end

  # Returns `{:ok, []}` if the servers reply that there are no records.
  defp query(name, type, options, deadline) do
    name = to_charlist(name)

    reply =
      with {:error, :formerr} <- :inet_res.resolve(name, :in, type, options, remaining(deadline)) do
        servers = options[:nameservers] || Tiebeam.OTP.nameservers()
        TCP.resolve(name, type, servers, remaining(deadline))
      end

    case reply do
      {:ok, message} ->
        # A TCP response can be truncated too, at 64 KiB.
        Tiebeam.OTP.dns_answers(message, type)

      {:error, {reason, _message}} ->
        error_result(reason)

      {:error, reason} ->
        error_result(reason)
    end
  end

  defp error_result(:nxdomain), do: {:ok, []}
  defp error_result(reason), do: {:error, reason}

  defp deadline, do: now() + @lookup_timeout
  defp remaining(deadline), do: max(deadline - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)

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
