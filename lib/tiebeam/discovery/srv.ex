defmodule Tiebeam.Discovery.SRV do
  @moduledoc """
  Discovers a node named `basename@host` at each SRV target of a DNS name (RFC 2782).

      {Tiebeam,
       name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.SRV, query: "_app._tcp.example.org"}]}

  The port, priority and weight of the records are ignored. Ports come from epmd, as usual.

  ## Options

  - `:query` (a string or `:ignore`) - The SRV record name. Required. Without a trailing dot, the
    system's search list also applies. `:ignore` disables this strategy.
  - `:basename` (a string) - The part of the node names before the `@`, or a prefix of it
    followed by `*`. Default: this node's, apart from a release ID at its end.
  - `:nameservers` (a list of addresses and ports) - Name servers to query instead of the
    system's, such as `[{{127, 0, 0, 1}, 53}]`.

  Also accepts the common options in `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.Discovery
  alias Tiebeam.Discovery.{Name, Resolver}

  @impl true
  def init(options) do
    Discovery.options!(__MODULE__, options, [
      {:query, nil, &is_binary/1, "a string, or :ignore"} | Resolver.options()
    ])
  end

  @impl true
  def find(state) do
    case Resolver.targets(state.query, state.nameservers) do
      {:error, reason} ->
        {:error, {state.query, reason}, state}

      {status, targets} ->
        {status, names(targets, state.basename || Name.local_basename()), state}
    end
  end

  @doc """
  Returns the node names for these hosts.

      iex> Tiebeam.Discovery.SRV.names(["app-0.example.org."], "app")
      ["app@app-0.example.org"]
  """
  @spec names([String.t()], String.t()) :: [String.t()]
  def names(targets, basename), do: Enum.map(targets, &Name.at_host(basename, &1))
end
