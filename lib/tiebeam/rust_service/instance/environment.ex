defmodule Tiebeam.RustService.Instance.Environment do
  @moduledoc false
  # The environment variables that configure a supervised service. They are read by
  # `tiebeam_node/src/service/lifecycle/environment.rs`.

  alias Tiebeam.Command.Env
  alias Tiebeam.RustService.{Definition, Router}

  @spec variables(Definition.t(), map) :: Env.t()
  def variables(definition, options) do
    # This VM's own variables are not meant for its child, except for the TLS files.
    inherited =
      for {"TIEBEAM_" <> name, _value} <- System.get_env(),
          not String.starts_with?(name, "TLS_"),
          do: {name, nil}

    node = if Node.alive?(), do: identity(definition) ++ network(options), else: []

    settings =
      inherited ++
        [
          HIDDEN: options.hidden,
          OWN_LOGGER: options[:own_logger?],
          INIT_ARG_FOLLOWS: options.init_arg? || nil,
          SERVICE_TAGS: Enum.join(Router.tags(definition, options.init_arg?), ",")
        ] ++
        node ++ cluster(options) ++ limits(options)

    settings
    |> Map.new(fn {name, value} ->
      {"TIEBEAM_#{name}", if(value != nil, do: to_string(value))}
    end)
    |> Map.merge(logging(definition))
    |> Map.merge(Env.read!(options.env))
  end

  # The name is the same after a restart, because a VM never frees a node name's atom.
  defp identity(definition) do
    prefix = definition.module |> Macro.underscore() |> String.replace(~r/[^a-z0-9_]/, "_")
    [NAME: "#{prefix}-#{node()}", PARENT: node(), COOKIE: Node.get_cookie()]
  end

  defp network(options) do
    port = common_port()

    [
      COMMON_PORT: port,
      LISTEN_PORT: 0,
      NET_TICKTIME: with({:ongoing_change_to, time} <- :net_kernel.get_net_ticktime(), do: time),
      CONNECT_ALL: connect_all?(),
      PREVENT_OVERLAPPING_PARTITIONS:
        Application.get_env(:kernel, :prevent_overlapping_partitions)
    ] ++ listener(options, port)
  end

  # A hidden service outside a cluster connects to its parent, and no node connects to it.
  defp listener(%{hidden: true, cluster: nil}, port),
    do: [LISTEN: "127.0.0.1", EPMD: if(!port, do: :lookup)]

  defp listener(_options, port) do
    interface = Application.get_env(:kernel, :inet_dist_use_interface)
    [LISTEN: if(is_tuple(interface), do: :inet.ntoa(interface)), EPMD: if(!port, do: :client)]
  end

  # The port of a node that runs without epmd.
  defp common_port do
    case :init.get_argument(:erl_epmd_port) do
      {:ok, [[port | _] | _]} -> port
      _none -> Application.get_env(:kernel, :erl_epmd_node_listen_port)
    end
  end

  defp connect_all? do
    Application.get_env(
      :kernel,
      :connect_all,
      :init.get_argument(:connect_all) != {:ok, [[~c"false"]]}
    )
  end

  defp cluster(%{cluster: nil}), do: [NO_CLUSTER: true]

  defp cluster(%{cluster: name}) do
    cluster = Tiebeam.Supervisor.options(name)

    # The child must never vote: it has no disk, and fails together with its parent. A node that
    # names other voters is a learner, also in a cluster that expects a number of voters.
    voters = if cluster.expect > 0, do: [node()], else: cluster.voters

    [
      CLUSTER_ID: "verbatim:" <> cluster.cluster,
      PROCESS: cluster.process,
      PROFILE: cluster.profile,
      EVICT: cluster.evict,
      VOTERS: Enum.join(voters, ",")
    ]
  end

  defp limits(options),
    do: [
      THREADS: options.threads,
      MAX_CALLS: options.max_calls,
      MAX_HANDLES: options.max_handles,
      STUCK_TIMEOUT: with(ms when is_integer(ms) <- options.stuck_timeout, do: ms / 1000),
      DRAIN_TIMEOUT: options.drain_timeout / 1000
    ]

  # The service inherits this VM's filter, if it has one.
  defp logging(definition) do
    if System.get_env("RUST_LOG", "") == "",
      do: %{"RUST_LOG" => log_filter(definition)},
      else: %{}
  end

  # Debug events of dependencies would drown those of the service.
  defp log_filter(definition) do
    debug? = :logger.get_primary_config().level in [:all, :debug]
    "info,tiebeam=warn" <> if(debug?, do: ",#{definition.name}=debug", else: "")
  end
end
