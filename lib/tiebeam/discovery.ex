defmodule Tiebeam.Discovery do
  @moduledoc """
  Finds the nodes of a cluster: a discovery is an entry of the option `:discovery` of `Tiebeam.start_link/1`.

      children = [
        {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Gossip, secret: "somepassword"}]}
      ]

  | discovery | finds |
  |---|---|
  | `Tiebeam.Discovery.Static` | the nodes in a list |
  | `Tiebeam.Discovery.Epmd` | the nodes that epmd knows on given hosts |
  | `Tiebeam.Discovery.ErlangHosts` | the same, on the hosts in a file `.hosts.erlang` |
  | `Tiebeam.Discovery.DNS` | `basename@address` for all addresses of a name |
  | `Tiebeam.Discovery.SRV` | `basename@host` for all targets of an SRV record |
  | `Tiebeam.Discovery.Kubernetes` | the pods behind a headless service |
  | `Tiebeam.Discovery.KubernetesAPI` | the pods or endpoints with given labels, from Kubernetes' API |
  | `Tiebeam.Discovery.Gossip` | nodes that multicast their name, like libcluster's `Cluster.Strategy.Gossip` |

  Rust nodes have the same discoveries (`tiebeam node --discover`). Nodes that are connected by something else, such as libcluster or
  `dns_cluster`, become members too: such an application needs no discovery. `Cluster.Strategy.Tiebeam` runs a cluster with these
  discoveries as a topology of libcluster.

  ## Options of all discoveries

  - `:interval` (milliseconds) - The pause between two searches, varied by up to a quarter so that nodes do not search in step.
    Default: 5000. `Tiebeam.Discovery.Gossip` has its own pace: leave the option out there.
  - `:connect` (a tuple of module, function and arguments) - The function that connects. It is called with the node after the arguments,
    and returns `true` when the node is connected. Default: `{:net_kernel, :connect_node, []}`.
  - `:disconnect_vanished` (true or false) - Whether to disconnect a node that was found once and is then missing from three complete
    answers in succession; an answer without any node does not count. Default: `false`, for two reasons: a resolver that forgets a node is
    no reason to lose it, and all nodes disconnect from a node that one of them disconnects (`prevent_overlapping_partitions`).
    Members of the cluster stay connected: they greet each other, so one side alone cannot keep them apart.

  ## How it works

  Each entry of the list has a supervised process, and a second process that searches. Nodes that are found but not connected are dialled,
  each in a task. A node that cannot be reached is dialled again after a pause, which grows from one second to half a minute. Failures are
  logged, once per reason, and retried. The process that judges whether other nodes are alive never waits for any of this. A discovery
  remembers at most 4,096 names, and creates at most 65,536 atoms for names that the VM does not know.

  `Tiebeam.Telemetry` lists the events for connections and failed searches.

  ## Your own discovery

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

  alias Tiebeam.{Options, Secret}

  @enforce_keys [:module, :state, :interval, :connect, :disconnect_vanished]
  defstruct @enforce_keys

  @typedoc "The state that `c:init/1` returned."
  @type state :: term

  @typedoc "The name of a node. As a string it becomes an atom only when the node is dialled."
  @type name :: node | String.t()

  @typedoc "An entry of the option `:discovery`."
  @type entry :: module | {module, keyword}

  @typedoc false
  @type t :: %__MODULE__{
          module: module,
          state: state,
          interval: non_neg_integer,
          connect: {module, atom, [term]},
          disconnect_vanished: boolean
        }

  @doc """
  Checks the options, without the options of all discoveries, and returns the first state. Called once, in the process that starts the
  cluster, and must not open anything. Raises `ArgumentError` for invalid options.
  """
  @callback init(options :: keyword) :: state

  @doc """
  Returns the nodes that exist now. Called repeatedly in its own process, where it may wait.

  - `{:ok, nodes, state}` - all nodes: a missing one has vanished.
  - `{:some, nodes, state}` - some of the nodes: others may exist.
  - `{:error, reason, state}` - the search failed. It is repeated after a pause that grows. Where there is nobody yet, return
    `{:ok, [], state}`: a node with voters that cannot look for others, or has no answer yet, does not count as the first one, and is not
    ready (`Tiebeam.Plug.Health`).

  The name of this node is ignored. So are invalid names, of which the log shows the first. If the function raises, or returns anything
  else, the search begins again with the first state.
  """
  @callback find(state) ::
              {:ok, [name], state} | {:some, [name], state} | {:error, reason :: term, state}

  @doc """
  Returns the default of the option `:interval`, in milliseconds. Without it: 5000. Zero if `c:find/1` itself waits until there is somebody:
  then a node need not wait for its first answer to be ready.
  """
  @callback interval() :: non_neg_integer

  @optional_callbacks interval: 0

  @interval 5_000

  @doc false
  # `query: :ignore` turns a DNS discovery off, as it does for `dns_cluster`.
  @spec ignored?(term) :: boolean
  def ignored?({module, options})
      when module in [__MODULE__.DNS, __MODULE__.SRV] and is_list(options),
      do: List.keyfind(options, :query, 0) == {:query, :ignore}

  def ignored?(_entry), do: false

  @doc false
  # Checks an entry of the option `:discovery`.
  @spec new!(entry) :: t
  def new!(module) when is_atom(module), do: new!({module, []})

  def new!({module, options}) when is_atom(module) do
    unless Keyword.keyword?(options) do
      raise ArgumentError,
            "expected the options of #{inspect(module)} to be a keyword list, got: #{Options.shown(options)}"
    end

    unless Code.ensure_loaded?(module) and function_exported?(module, :find, 1) do
      raise ArgumentError,
            "#{inspect(module)} is no discovery: it has no find/1. See Tiebeam.Discovery"
    end

    {common, options} = Keyword.split(options, [:interval, :connect, :disconnect_vanished])

    discovery = %__MODULE__{
      module: module,
      state: module.init(Enum.map(options, &unseal/1)),
      interval: common[:interval] || default_interval(module),
      connect: common[:connect] || {:net_kernel, :connect_node, []},
      disconnect_vanished: common[:disconnect_vanished] || false
    }

    check!(discovery, :interval, &(is_integer(&1) and &1 >= 0), "a number of milliseconds")
    check!(discovery, :connect, &mfa?/1, "a tuple of module, function and arguments")
    check!(discovery, :disconnect_vanished, &is_boolean/1, "true or false")
    discovery
  end

  def new!(other) do
    raise ArgumentError,
          "expected an entry of :discovery to be a module or {module, options}, got: #{Options.shown(other)}"
  end

  @doc false
  # Replaces secrets in the option by functions, for a child specification, which supervisors print. `new!/1` takes that back, and reports
  # errors.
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

  # A function of the user's own stays one.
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

  defp check!(discovery, key, valid?, what) do
    value = Map.fetch!(discovery, key)

    unless valid?.(value) do
      raise ArgumentError,
            "expected #{inspect(key)} of #{inspect(discovery.module)} to be #{what}, got: #{inspect(value)}"
    end
  end

  @doc false
  # Checks the options of this package's discoveries: the schema has each key, its default, a test, and a description of valid values.
  @spec options!(module, keyword, [{atom, default :: term, (term -> boolean), String.t()}]) :: map
  def options!(module, options, schema) do
    known = for {key, _default, _valid?, _what} <- schema, do: key

    with [key | _] <- Keyword.keys(options) -- known do
      known =
        Enum.map_join(known ++ [:interval, :connect, :disconnect_vanished], ", ", &inspect/1)

      raise ArgumentError,
            "unknown or repeated option #{inspect(key)} of #{inspect(module)}; the options are #{known}"
    end

    Map.new(schema, fn {key, default, valid?, what} ->
      value = with nil <- options[key], do: default

      unless valid?.(value) do
        got = if key == :secret, do: "", else: ", got: #{inspect(value)}"
        raise ArgumentError, "expected #{inspect(key)} of #{inspect(module)} to be #{what}#{got}"
      end

      {key, value}
    end)
  end
end
