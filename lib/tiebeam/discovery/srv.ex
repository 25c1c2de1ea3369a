defmodule Tiebeam.Discovery.SRV do
  @moduledoc """
  Finds nodes called `basename@host` on the hosts that the SRV records of a DNS name point to (RFC 2782).

      {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.SRV, query: "_app._tcp.example.org"}]}

  Port, priority and weight of the records are not used: epmd knows the ports of nodes, as usual.

  ## Options

  - `:query` (a string, or `:ignore` to turn this discovery off) - The name of the SRV records. Required. Without a dot at its end, the system's search list is tried as well.
  - `:basename` (a string) - The part of the nodes' names before the `@`. Default: that of this node.
  - `:nameservers` (a list of addresses and ports) - Name servers to ask instead of the system's: `[{{127, 0, 0, 1}, 53}]`.

  The options of all discoveries apply as well: see `Tiebeam.Discovery`.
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
      {:error, reason} -> {:error, {state.query, reason}, state}
      {known, targets} -> {known, names(targets, state.basename || Name.own()), state}
    end
  end

  @doc """
  Returns the names of nodes on these hosts.

      iex> Tiebeam.Discovery.SRV.names(["app-0.example.org."], "app")
      ["app@app-0.example.org"]
  """
  @spec names([String.t()], String.t()) :: [String.t()]
  def names(targets, basename), do: Enum.map(targets, &Name.at_host(basename, &1))
end
