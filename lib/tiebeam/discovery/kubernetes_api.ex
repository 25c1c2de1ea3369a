defmodule Tiebeam.Discovery.KubernetesAPI do
  @moduledoc """
  Discovers pods by label selector through the Kubernetes API, like libcluster's
  `Cluster.Strategy.Kubernetes`.

      {Tiebeam,
       name: MyApp.Cluster,
       discovery: [{Tiebeam.Discovery.KubernetesAPI, selector: "app=my_app"}]}

  Pods are found whether or not they are ready, so the service needs no
  `publishNotReadyAddresses`.

  The pod's service account needs permission to `list` the resource in the namespace (a `Role` and
  a `RoleBinding`, as in `examples/recipes/kubernetes`). If you can create a headless service,
  prefer `Tiebeam.Discovery.Kubernetes`, which needs no permissions.

  ## Options

  - `:selector` (a string) - The label selector, such as `"app=my_app,tier in (web,worker)"`.
    Required.
  - `:namespace` (a string) - The namespace of the pods. Default: the service account's.
  - `:resource` (an atom) - The resource to list:
    - `:endpoint_slices` - the pods of the matching services. This is the default, with a
      fallback to `:endpoints` if the service account may not list slices.
    - `:endpoints` - the same from an older resource, which is deprecated since Kubernetes 1.33
      and lists at most 1,000 pods.
    - `:pods` - the matching pods that have not terminated.
  - `:names` (an atom) - The node name format:
    - `:address` (the default) - `app@10.0.0.5`, the pod IP. Dual-stack pods use the address
      family in this node's name, or else the cluster's primary family.
    - `:pod` - `app@10-0-0-5.namespace.pod.cluster.local`.
    - `:hostname` - `app@app-0.service.namespace.svc.cluster.local`. Only for pods with a host
      name, as in a StatefulSet.
  - `:domain` (a string) - The cluster domain. Default: `"cluster.local"`.
  - `:basename` (a string) - The part of the node names before the `@`, or a prefix of it
    followed by `*`. Default: this node's, apart from a release ID at its end.
  - `:server` (a string) - The API server URL, such as `"https://10.96.0.1:443"`, with an optional
    path. HTTPS only. Default: built from `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`,
    which are set in every pod.
  - `:service_account` (a string) - The directory that contains `token`, `ca.crt` and `namespace`.
    Every lookup rereads them, because tokens expire. Default:
    `"/var/run/secrets/kubernetes.io/serviceaccount"`.

  Also accepts the common options in `Tiebeam.Discovery`.

  This module uses OTP's `:ssl` application. Add it to `:extra_applications` in your `mix.exs`, so
  that releases include it.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Discovery, Native}
  alias Tiebeam.Discovery.{JSON, Name}
  alias Tiebeam.Discovery.KubernetesAPI.Client

  @service_account "/var/run/secrets/kubernetes.io/serviceaccount"

  # Maximum length of the server's message in an error, in characters.
  @max_message 512

  @impl true
  def init(options) do
    text = &(&1 == nil or is_binary(&1))

    Discovery.options!(__MODULE__, options, [
      {:selector, nil, &is_binary/1, "a string"},
      {:namespace, nil, text, "a string"},
      {:resource, nil, &(&1 in [nil, :endpoints, :endpoint_slices, :pods]),
       ":endpoints, :endpoint_slices or :pods"},
      {:names, :address, &(&1 in [:address, :pod, :hostname]), ":address, :pod or :hostname"},
      {:domain, "cluster.local", &is_binary/1, "a string"},
      {:basename, nil, &Name.basename?/1, "the name of a node before the @"},
      {:server, nil, &server?/1, "an address that begins with https://"},
      {:service_account, @service_account, &is_binary/1, "a directory"}
    ])
  end

  defp server?(nil), do: true

  defp server?(server),
    do:
      is_binary(server) and match?(%{scheme: "https", host: <<_, _::binary>>}, URI.parse(server))

  @impl true
  def find(state) do
    with {:ok, server} <- server(state.server),
         {:ok, token} <- read_account_file(state, "token"),
         {:ok, namespace} <- namespace(state),
         request = &request(server <> path(&1, namespace, state.selector), token, state),
         {:ok, list} <- list_resource(state.resource, request) do
      with_hosts = Map.put(state, :like, Name.pod_hosts())
      {names, complete?} = parse_list(list, with_hosts, state.basename || Name.local_basename())
      {if(complete?, do: :ok, else: :some), names, state}
    else
      {:error, reason} -> {:error, reason, state}
    end
  end

  # A role may allow only endpoints, and an old server has no slices.
  defp list_resource(nil, request) do
    with {:error, {:status, status, _message}} = error when status in [403, 404] <-
           request.(:endpoint_slices),
         {:error, _reason} <- request.(:endpoints),
         do: error
  end

  defp list_resource(resource, request), do: request.(resource)

  defp server(nil) do
    case {System.get_env("KUBERNETES_SERVICE_HOST"),
          System.get_env("KUBERNETES_SERVICE_PORT", "443")} do
      {nil, _port} ->
        {:error, "KUBERNETES_SERVICE_HOST is not set; outside a pod, set the option :server"}

      {host, port} ->
        {:ok, "https://#{if String.contains?(host, ":"), do: "[#{host}]", else: host}:#{port}"}
    end
  end

  defp server(server), do: {:ok, String.trim_trailing(server, "/")}

  defp namespace(%{namespace: nil} = state), do: read_account_file(state, "namespace")
  defp namespace(%{namespace: namespace}), do: {:ok, namespace}

  defp read_account_file(%{service_account: directory}, file) do
    path = Path.join(directory, file)

    case File.read(path) do
      {:ok, text} ->
        validate_contents(path, text |> String.trim_leading("\uFEFF") |> String.trim())

      {:error, reason} ->
        {:error, {:service_account, path, reason}}
    end
  end

  defp validate_contents(path, ""), do: {:error, {:service_account, path, :empty}}

  # The text becomes part of a header, so it must not contain control characters.
  defp validate_contents(path, text),
    do:
      if(text =~ ~r/[[:cntrl:]]/,
        do: {:error, {:service_account, path, :several_lines}},
        else: {:ok, text}
      )

  defp request(url, token, state) do
    case Client.get(url, token, Path.join(state.service_account, "ca.crt")) do
      {:ok, response} -> JSON.decode(response)
      {:error, {:status, status, body}} -> {:error, {:status, status, message(body)}}
      {:error, reason} -> {:error, {:request, reason}}
    end
  end

  # A failure is an object of kind `Status`.
  defp message(body) do
    case JSON.decode(body) do
      {:ok, %{"message" => message}} when is_binary(message) ->
        String.slice(message, 0, @max_message)

      _other ->
        binary_part(body, 0, min(byte_size(body), @max_message))
    end
  end

  @doc """
  Returns the request path.

      iex> Tiebeam.Discovery.KubernetesAPI.path(:pods, "prod", "app=my_app")
      "/api/v1/namespaces/prod/pods?labelSelector=app%3Dmy_app"
      iex> Tiebeam.Discovery.KubernetesAPI.path(:endpoint_slices, "prod", "a")
      "/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=a"
  """
  @spec path(:endpoints | :endpoint_slices | :pods, String.t(), String.t()) :: String.t()
  def path(resource, namespace, selector) do
    {api, name} =
      case resource do
        :endpoints -> {"api/v1", "endpoints"}
        :endpoint_slices -> {"apis/discovery.k8s.io/v1", "endpointslices"}
        :pods -> {"api/v1", "pods"}
      end

    encode = &URI.encode(&1, fn character -> URI.char_unreserved?(character) end)
    "/#{api}/namespaces/#{encode.(namespace)}/#{name}?labelSelector=#{encode.(selector)}"
  end

  @doc """
  Extracts the node names from a decoded resource list. Malformed entries are ignored.

      iex> list = %{"items" => [%{"metadata" => %{"namespace" => "prod", "name" => "app"},
      ...>   "subsets" => [%{"addresses" => [%{"ip" => "10.0.0.5", "hostname" => "app-0"}]}]}]}
      iex> for names <- [:address, :pod, :hostname] do
      ...>   state = Tiebeam.Discovery.KubernetesAPI.init(selector: "app", names: names)
      ...>   Tiebeam.Discovery.KubernetesAPI.nodes(list, state, "x")
      ...> end
      [
        ["x@10.0.0.5"],
        ["x@10-0-0-5.prod.pod.cluster.local"],
        ["x@app-0.app.prod.svc.cluster.local"]
      ]
  """
  @spec nodes(term, map, String.t()) :: [String.t()]
  def nodes(list, state, basename), do: list |> parse_list(state, basename) |> elem(0)

  # `like` lists hosts that indicate the pods' address family. It is absent from the state that
  # `init/1` returns.
  defp parse_list(list, state, basename),
    do:
      Native.discovery_in_list(
        list,
        {state.names, basename, state.domain, Map.get(state, :like, [])}
      )
end
