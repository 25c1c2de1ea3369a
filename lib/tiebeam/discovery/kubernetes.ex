defmodule Tiebeam.Discovery.Kubernetes do
  @moduledoc """
  Discovers the pods behind a headless service (`clusterIP: None`) through the cluster DNS. Needs
  no API access.

      {Tiebeam,
       name: MyApp.Cluster,
       discovery: [{Tiebeam.Discovery.Kubernetes, service: "app-headless", namespace: "prod"}]}

  ## Options

  - `:service` (a string) - The service name. Required.
  - `:namespace` (a string) - The service's namespace. Default: the pod's own, through the search
    list in its `resolv.conf`.
  - `:domain` (a string) - The cluster domain, used with a namespace. Default: `"cluster.local"`.
  - `:names` (an atom) - The node name format. The values correspond to libcluster's
    `Kubernetes.DNS`, `Kubernetes` with `mode: :dns`, and `Kubernetes.DNSSRV`:
    - `:address` (the default) - `app@10.0.0.5`, the pod IP. Dual-stack pods use the address
      family in this node's name, or else the cluster's primary family.
    - `:pod` - `app@10-0-0-5.namespace.pod.cluster.local`. Requires `:namespace`.
    - `:hostname` - `app@app-0.service.namespace.svc.cluster.local`, the host name in a
      StatefulSet.
  - `:basename` (a string) - The part of the node names before the `@`, or a prefix of it
    followed by `*`. Default: this node's, apart from a release ID at its end.
  - `:nameservers` (a list of addresses and ports) - Name servers to query instead of the
    system's, such as `[{{127, 0, 0, 1}, 53}]`.

  Also accepts the common options in `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Discovery, Native}
  alias Tiebeam.Discovery.{Name, Resolver}

  @impl true
  def init(options) do
    state =
      Discovery.options!(__MODULE__, options, [
        {:service, nil, &is_binary/1, "a string"},
        {:namespace, nil, &(&1 == nil or is_binary(&1)), "a string"},
        {:domain, "cluster.local", &is_binary/1, "a string"},
        {:names, :address, &(&1 in [:address, :pod, :hostname]), ":address, :pod or :hostname"}
        | Resolver.options()
      ])

    if state.names == :pod and state.namespace == nil do
      raise ArgumentError,
            "missing option :namespace of #{inspect(__MODULE__)}; names: :pod requires it"
    end

    state
  end

  # Without a namespace, the first candidate name is in the pod's own namespace. An empty response
  # for it from the cluster DNS means that no pod is ready yet, even if the upstream servers fail
  # for the other candidates.
  @impl true
  def find(%{names: :hostname} = state) do
    case Resolver.targets(query(state), state.nameservers, :first) do
      {:error, reason} -> {:error, {query(state), reason}, state}
      {status, hosts} -> {status, Enum.map(hosts, &Name.at_host(basename(state), &1)), state}
    end
  end

  def find(state) do
    case Resolver.addresses(query(state), state.nameservers, :first) do
      {:error, reason} ->
        {:error, {query(state), reason}, state}

      {status, addresses} ->
        addresses = for address <- addresses, do: to_string(:inet.ntoa(address))
        naming = {state.names, basename(state), state.domain, Name.pod_hosts()}
        {status, Native.discovery_at_addresses(addresses, state.namespace, naming), state}
    end
  end

  @doc """
  Returns the DNS name that is resolved.

      iex> options = [service: "app", namespace: "prod"]
      iex> options |> Tiebeam.Discovery.Kubernetes.init() |> Tiebeam.Discovery.Kubernetes.query()
      "app.prod.svc.cluster.local."
  """
  @spec query(map) :: String.t()
  def query(%{namespace: nil, service: service}), do: service

  def query(%{service: service, namespace: namespace, domain: domain}),
    do: "#{service}.#{namespace}.svc.#{String.trim_trailing(domain, ".")}."

  defp basename(state), do: state.basename || Name.local_basename()
end
