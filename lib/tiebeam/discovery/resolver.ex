defmodule Tiebeam.Discovery.Resolver do
  @moduledoc false
  # Asks name servers for all addresses, or all SRV targets, of a name. Blocks until the answer.
  #
  # `:inet_res.resolve/5` asks the servers each time, and again over TCP if an answer was truncated. `:inet_res.getbyname/3` would also
  # apply the search list, but it reads a cache of 100 records, which drops some records of an answer to store the others.

  alias Tiebeam.Discovery.Name
  alias Tiebeam.Discovery.Resolver.TCP
  alias Tiebeam.Native

  # The time for one answer of a name server from the option `:nameservers`, in milliseconds, and the number of attempts. For the system's
  # name servers, inet has its own options.
  @answer_time 2_000
  @retries 2

  # The longest time of one search, with several servers and a search list, in milliseconds.
  @total_time 15_000

  @typedoc "Name servers to ask; `nil` for the system's."
  @type servers :: [{:inet.ip_address(), :inet.port_number()}] | nil

  @typedoc "The records; `:some` if there may be more, because a question was not answered or an answer was truncated."
  @type answer(record) :: {:ok | :some, [record]} | {:error, {type :: atom, reason :: term}}

  @typedoc """
  What "there is no such record" means if name servers fail for some of the names that a short name may stand for: the records may be at
  such a name (`:every`), or they belong to the first name, whose answer counts (`:first`). A name that is tried first as it is counts, too.
  """
  @type trust :: :every | :first

  @doc "Returns all IPv4 and IPv6 addresses of a name."
  @spec addresses(String.t(), servers, trust) :: answer(:inet.ip_address())
  def addresses(name, servers, trust \\ :every), do: look(name, [:a, :aaaa], servers, trust)

  @doc "Returns the targets of all SRV records of a name."
  @spec targets(String.t(), servers, trust) :: answer(String.t())
  def targets(name, servers, trust \\ :every) do
    with {known, records} when is_list(records) <- look(name, [:srv], servers, trust),
         do: {known, for({_priority, _weight, _port, target} <- records, do: to_string(target))}
  end

  defp look(name, types, nil, trust) do
    # The system's configuration may have changed since the last search.
    :inet_db.res_update_conf()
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

  defp look(name, types, servers, trust) do
    options = [
      nameservers: servers,
      timeout: @answer_time,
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
      _not_said -> 1
    end
  end

  # Returns the records of the first name that has any. If a server fails for an earlier name, that name may have records too: then
  # records of a later name are `:some`, and if no name has records, the failure is the answer, unless only the first name counts. That one
  # is `:known` once it was answered.
  defp search(names, types, options, deadline, trust, failure \\ nil)
  defp search([], _types, _options, _deadline, _trust, nil), do: {:ok, []}
  defp search([], _types, _options, _deadline, :known, _failure), do: {:some, []}
  defp search([], _types, _options, _deadline, _trust, failure), do: {:error, failure}

  defp search([name | names], types, options, deadline, trust, failure) do
    answers = for type <- types, do: {type, ask(name, type, options, deadline)}

    failed =
      for {type, {known, why}} when known != :ok <- answers,
          do: {type, if(known == :cut, do: :truncated, else: why)}

    case for(
           {_type, {known, records}} when known != :error <- answers,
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
  defp ask(name, type, options, deadline) do
    name = to_charlist(name)

    reply =
      with {:error, :formerr} <- :inet_res.resolve(name, :in, type, options, remaining(deadline)) do
        servers =
          options[:nameservers] ||
            :inet_db.res_option(:nameservers) ++ :inet_db.res_option(:alt_nameservers)

        TCP.resolve(name, type, servers, remaining(deadline))
      end

    case reply do
      {:ok, message} ->
        records =
          for record <- :inet_dns.msg(message, :anlist),
              :inet_dns.rr(record, :type) == type,
              do: record

        records = Enum.map(records, &:inet_dns.rr(&1, :data))
        # An answer over TCP can be truncated, too: it has at most 64 KiB.
        cut? = :inet_dns.header(:inet_dns.msg(message, :header), :tc) in [true, 1]
        {if(cut?, do: :cut, else: :ok), records}

      {:error, {reason, _message}} ->
        answered(reason)

      {:error, reason} ->
        answered(reason)
    end
  end

  defp answered(:nxdomain), do: {:ok, []}
  defp answered(reason), do: {:error, reason}

  defp deadline, do: now() + @total_time
  defp remaining(deadline), do: max(deadline - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)

  @doc "Returns the options of all discoveries that ask name servers, for `Tiebeam.Discovery.options!/3`."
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
