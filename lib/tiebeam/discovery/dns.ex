defmodule Tiebeam.Discovery.DNS do
  @moduledoc """
  Discovers the application's nodes at the addresses of a DNS name, like libcluster's
  `Cluster.Strategy.DNSPoll` and `dns_cluster`.

      {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.DNS, query: "app.internal"}]}

  The name servers are asked in order, and the next one only if a server fails or does not respond.
  By default they come from `/etc/resolv.conf`, with its search domains, `ndots`, `timeout` and
  `use-vc`. `RES_OPTIONS` and `LOCALDOMAIN` override it.

  If the system's servers deny the name, its resolver is asked, which also knows `/etc/hosts`. That
  result is ignored if it lists only this machine, as it does in a container named like its service.

  ## Options

  - `:query` - The name to resolve to A and AAAA records, a tuple `{basename, name}`, or a list of
    these. Required. Without a trailing dot, the system's search list also applies. `:ignore`,
    `nil` and `""` disable this strategy.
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
      {:query, nil, &is_binary/1, "a string, {basename, string}, a list of these, or :ignore"}
      | Resolver.options()
    ])
  end

  @impl true
  def find(state) do
    case Resolver.addresses(state.query, state.nameservers) do
      {:error, reason} ->
        {:error, {state.query, reason}, state}

      {status, addresses} ->
        {status, names(addresses, state.basename || Name.local_basename()), state}
    end
  end

  @doc """
  Returns the node names for these addresses.

      iex> Tiebeam.Discovery.DNS.names([{10, 0, 0, 5}, {0xfd00, 0, 0, 0, 0, 0, 0, 5}], "app")
      ["app@10.0.0.5", "app@fd00::5"]
  """
  @spec names([:inet.ip_address()], String.t()) :: [String.t()]
  def names(addresses, basename), do: Enum.map(addresses, &Name.at_address(basename, &1))
end
