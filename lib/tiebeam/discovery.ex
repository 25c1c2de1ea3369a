defmodule Tiebeam.Discovery do
  @moduledoc """
  The behaviour for node discovery strategies, which are listed in the `:discovery` option of
  `Tiebeam.start_link/1`.

      children = [
        {Tiebeam,
         name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Gossip, secret: "somepassword"}]}
      ]

  | strategy | finds |
  |---|---|
  | `Tiebeam.Discovery.Static` | a fixed list of nodes |
  | `Tiebeam.Discovery.Epmd` | the nodes registered with epmd on given hosts |
  | `Tiebeam.Discovery.ErlangHosts` | the same, on the hosts in a `.hosts.erlang` file |
  | `Tiebeam.Discovery.DNS` | `basename@address` for each address of a DNS name |
  | `Tiebeam.Discovery.SRV` | `basename@host` for each SRV target |
  | `Tiebeam.Discovery.Kubernetes` | the pods behind a headless service |
  | `Tiebeam.Discovery.KubernetesAPI` | the pods or endpoints with given labels, from the Kubernetes API |
  | `Tiebeam.Discovery.Gossip` | nodes that multicast their name, like libcluster's `Cluster.Strategy.Gossip` |

  Rust nodes have the same strategies (`tiebeam node --discover`). Nodes connected by other means,
  such as libcluster or `dns_cluster`, also become members, but a node that could bootstrap a Raft
  group alone [still needs a list](discovery.md#with-libcluster).
  `Cluster.Strategy.Tiebeam` runs a cluster with these strategies as a libcluster topology.

  ## Common options

  - `:interval` (milliseconds) - The polling interval, with up to 25% jitter so that nodes do not
    poll in lockstep. Default: 5000. Omit it for `Tiebeam.Discovery.Gossip`, which has its own
    timing. The built-in strategies also accept libcluster's name, `:polling_interval`.
  - `:connect` (an MFA tuple) - The connect function. It is called with the node appended to the
    arguments, and returns `true` on success. Default: `{:net_kernel, :connect_node, []}`.
  - `:disconnect_vanished` (a boolean) - Whether to disconnect a discovered node once it is
    missing from three consecutive complete results. Empty results do not count. Default: `false`,
    because a resolver can omit a healthy node, and because a disconnect by one node spreads to
    all others (`prevent_overlapping_partitions`). Cluster members are never disconnected: their
    hello messages would reconnect them.

  ## Options of libcluster

  libcluster's `node_basename:` and `application_name:` become `basename:`. For Kubernetes,
  `kubernetes_selector:`, `kubernetes_ip_lookup_mode:` and `mode:` become `selector:`, `resource:`
  and `names:`. `polling_interval:` and the gossip options keep their names.

  ## Names and addresses

  For `:basename`, the default is this node's own basename, apart from a release ID at its end:
  `my-app-01HZX3AB` finds `my-app-01J0B7CD`, `my_app_v2` and `my-app`, but not `my-app-jobs`.

  Dual-stack networks list each host twice. A BEAM node uses the address family of its
  distribution. A Rust node dials both, but waits only for the family in its own name.

  `Tiebeam.join/3` tries each node once, and returns how many it reached.
  `:net_kernel.node_info(node, :address)` then gives the address and port of a connection. Publish
  other ports with `Tiebeam.set_metadata/2`.

  ## How it works

  Each strategy has a supervised process and a separate polling process. Each discovered node that
  is not connected is dialled in a task. Unreachable nodes are retried with a backoff of 1 to 30
  seconds. Failures are retried, and logged once per reason. A malformed gossip packet, or one
  with another secret, is ignored. None of this blocks the failure detector. A strategy tracks at
  most 4,096 node names and creates at most 65,536 new atoms.

  `Tiebeam.Telemetry` lists the events for connections and failed lookups.

  ## Custom strategies

      defmodule MyApp.HostsFile do
        @behaviour Tiebeam.Discovery

        @impl true
        def init(options), do: Keyword.fetch!(options, :path)

        @impl true
        def find(path) do
          case File.read(path) do
            {:ok, text} -> {:ok, String.split(text), path}
            {:error, reason} -> {:error, reason, path}
          end
        end
      end

      {Tiebeam, name: MyApp.Cluster, discovery: [{MyApp.HostsFile, path: "/etc/my_app/nodes"}]}
  """

  alias Tiebeam.{Arguments, Options, Secret}

  @enforce_keys [:module, :state, :interval, :connect, :disconnect_vanished]
  defstruct @enforce_keys ++ [guesses_basename?: false]

  @typedoc "The state that `c:init/1` returned."
  @type state :: term

  @typedoc "A node name. A string is converted to an atom only when the node is dialled."
  @type name :: node | String.t()

  @typedoc "An entry of the option `:discovery`."
  @type entry :: module | {module, keyword}

  @typedoc false
  @type t :: %__MODULE__{
          module: module,
          state: state,
          interval: non_neg_integer,
          connect: {module, atom, [term]},
          disconnect_vanished: boolean,
          guesses_basename?: boolean
        }

  @doc """
  Validates the strategy's own options, which exclude the common ones, and returns the initial
  state.

  Called once, in the process that starts the cluster, and must not open any resources. Raises
  `ArgumentError` for invalid options.
  """
  @callback init(options :: keyword) :: state

  @doc """
  Returns the current nodes. Called repeatedly in a dedicated process, and may block.

  - `{:ok, nodes, state}` - a complete result: any missing node has vanished.
  - `{:some, nodes, state}` - a partial result: other nodes may exist.
  - `{:error, reason, state}` - the lookup failed, and is retried with backoff. If there are
    simply no nodes yet, return `{:ok, [], state}` instead. Include the local node if the source
    lists it: with a range in `:expect`, a node bootstraps no Raft group from a result without
    itself, which may be stale. Nor does it while discovery is failing or has no result yet.

  The local node is ignored, as are invalid names, the first of which is logged. If the callback
  raises or returns anything else, polling restarts from the initial state.
  """
  @callback find(state) ::
              {:ok, [name], state} | {:some, [name], state} | {:error, reason :: term, state}

  @doc """
  Returns the default `:interval`, in milliseconds. If not implemented, the default is 5000.

  Return zero if `c:find/1` blocks until a node appears. Readiness then does not wait for the
  first result.
  """
  @callback interval() :: non_neg_integer

  @optional_callbacks interval: 0

  @interval 5_000

  # The strategies that find addresses, and need the part of the node names before the `@`.
  @by_address [__MODULE__.DNS, __MODULE__.SRV, __MODULE__.Kubernetes, __MODULE__.KubernetesAPI]

  @doc false
  # Returns one entry per query, in the forms that `dns_cluster` takes, and none for an entry that
  # is turned off.
  @spec expand(term) :: [term]
  def expand({module, options})
      when module in [__MODULE__.DNS, __MODULE__.SRV] and is_list(options) do
    case List.keytake(options, :query, 0) do
      {{:query, queries}, options} ->
        for query <- List.wrap(queries), query = read_query(module, query) do
          case query do
            {basename, name} ->
              {module, [query: name, basename: basename] ++ List.keydelete(options, :basename, 0)}

            name ->
              {module, [{:query, name} | options]}
          end
        end

      _missing ->
        [{module, options}]
    end
  end

  def expand({__MODULE__.Static, [nodes: nodes]} = entry) when nodes != nil,
    do: if(Arguments.names(nodes) == {:ok, []}, do: [], else: [entry])

  def expand(entry), do: [entry]

  # Returns `nil` for a query that is turned off. `new!/1` reports one of another type.
  defp read_query(module, {basename, name}) when is_binary(name),
    do: if(name = read_query(module, name), do: {basename, name})

  defp read_query(module, name) when is_binary(name),
    do: Tiebeam.Setting.read!(:query, name, ":query of #{inspect(module)}")

  defp read_query(_module, :ignore), do: nil
  defp read_query(_module, other), do: other

  @doc false
  # Checks an entry of the option `:discovery`.
  @spec new!(entry) :: t
  def new!(module) when is_atom(module), do: new!({module, []})

  def new!({module, options}) when is_atom(module) do
    unless Keyword.keyword?(options) do
      raise ArgumentError,
            "expected the options of #{inspect(module)} to be a keyword list, " <>
              "got: #{Options.redact(options)}"
    end

    unless Code.ensure_loaded?(module) and function_exported?(module, :find, 1) do
      raise ArgumentError,
            "invalid discovery strategy #{inspect(module)}: find/1 is not defined; see " <>
              "Tiebeam.Discovery"
    end

    # A custom strategy may have an option of that name.
    {interval_key, options} =
      if String.starts_with?(inspect(module), "Tiebeam.Discovery.") and
           Keyword.has_key?(options, :polling_interval),
         do: {:polling_interval, Arguments.resolve_alias!(options, :polling_interval, :interval)},
         else: {:interval, options}

    {common, options} = Keyword.split(options, [:interval, :connect, :disconnect_vanished])

    discovery = %__MODULE__{
      module: module,
      state: module.init(Enum.map(options, &unseal/1)),
      interval: common[:interval] || default_interval(module),
      connect: common[:connect] || {:net_kernel, :connect_node, []},
      disconnect_vanished: common[:disconnect_vanished] || false,
      guesses_basename?: module in @by_address and options[:basename] == nil
    }

    %{interval: interval, connect: connect, disconnect_vanished: disconnect?} = discovery
    check!(module, interval_key, interval, &interval?/1, "a number of milliseconds")
    check!(module, :connect, connect, &mfa?/1, "a tuple of module, function and arguments")
    check!(module, :disconnect_vanished, disconnect?, &is_boolean/1, "true or false")
    discovery
  end

  def new!(other) do
    raise ArgumentError,
          "expected an entry of :discovery to be a module or {module, options}, " <>
            "got: #{Options.redact(other)}"
  end

  @doc false
  # Wraps secrets in functions, because supervisors log child specifications. `new!/1` unwraps
  # them and reports invalid entries.
  @spec seal(term) :: term
  def seal(entries) when is_list(entries) do
    for entry <- entries do
      with {module, options} when is_list(options) <- entry,
           {:secret, secret} when is_binary(secret) <- List.keyfind(options, :secret, 0),
           do: {module, List.keyreplace(options, :secret, 0, {:secret, Secret.seal(secret)})},
           else: (_none -> entry)
    end
  end

  def seal(other), do: other

  # User-supplied functions are left as they are.
  defp unseal({:secret, secret}) when is_function(secret, 0),
    do:
      {:secret,
       if(Function.info(secret, :module) == {:module, Secret}, do: secret.(), else: secret)}

  defp unseal(option), do: option

  defp default_interval(module) do
    if function_exported?(module, :interval, 0), do: module.interval(), else: @interval
  end

  defp mfa?({module, function, arguments}),
    do: is_atom(module) and is_atom(function) and is_list(arguments)

  defp mfa?(_other), do: false

  defp interval?(value), do: is_integer(value) and value >= 0

  defp check!(module, key, value, valid?, expected) do
    unless valid?.(value) do
      got = if key == :secret, do: "", else: ", got: #{inspect(value)}"

      raise ArgumentError,
            "expected #{inspect(key)} of #{inspect(module)} to be #{expected}#{got}"
    end
  end

  @doc false
  # Validates the options of a built-in strategy. Each schema entry has a key, a default, a
  # predicate and a description of valid values.
  @spec options!(module, keyword, [{atom, default :: term, (term -> boolean), String.t()}]) :: map
  def options!(module, options, schema) do
    known = for {key, _default, _valid?, _expected} <- schema, do: key

    with [key | _] <- Keyword.keys(options) -- known do
      known =
        Enum.map_join(known ++ [:interval, :connect, :disconnect_vanished], ", ", &inspect/1)

      raise ArgumentError,
            "unknown or repeated option #{inspect(key)} of #{inspect(module)}; the options " <>
              "are #{known}"
    end

    Map.new(schema, fn {key, default, valid?, expected} ->
      value = with nil <- options[key], do: default
      check!(module, key, value, valid?, expected)
      {key, value}
    end)
  end
end
