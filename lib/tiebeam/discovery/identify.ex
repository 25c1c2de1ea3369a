defmodule Tiebeam.Discovery.Identify do
  @moduledoc false
  # Completes the names in a discovery result whose part before the `@` is not known exactly, by
  # asking epmd on their hosts. The rule is in `native/tiebeam_core/src/discovery/basename.rs`.

  alias Tiebeam.Discovery.{Addresses, Epmd, Name}
  alias Tiebeam.Native

  # Timeout for one epmd, in milliseconds. Stale addresses do not respond, and delay the dials to
  # all others.
  @timeout 2_000
  @max_concurrency 64

  # Stands for the nodes of a host whose epmd does not respond.
  @placeholder "epmd"

  @doc """
  Replaces the inexact names with the application's nodes on their hosts. Also returns the other
  nodes that may belong to it. `guesses?` is whether the strategy uses this node's basename for
  want of a configured one.
  """
  @spec identify([term], guesses? :: boolean) :: {[term], unknown :: [String.t()]}
  def identify(names, guesses?) do
    own = if guesses?, do: Name.local_basename()
    names = Addresses.reject_other_family(names)
    {inexact, exact} = Enum.split_with(names, &inexact?(&1, own))
    inexact = Enum.map(inexact, &split/1)

    connected =
      Node.list(:connected)
      |> Enum.map(&split("#{&1}"))
      |> Enum.group_by(&elem(&1, 1), &elem(&1, 0))

    replies =
      Task.async_stream(inexact, &registered(&1, own, connected),
        timeout: @timeout,
        on_timeout: :kill_task,
        max_concurrency: @max_concurrency
      )

    {found, unknown} =
      inexact
      |> Enum.zip_with(replies, fn {basename, host}, reply ->
        registered = with {:ok, names} <- reply, do: names, else: (_timeout -> [@placeholder])
        {found, unknown} = Native.discovery_identify(basename, own, registered)
        {Enum.map(found, &Name.at_host(&1, host)), Enum.map(unknown, &Name.at_host(&1, host))}
      end)
      |> Enum.unzip()

    {Addresses.resolve_aliases(exact ++ Enum.concat(found)), Enum.concat(unknown)}
  end

  @doc "Returns whether an unknown node stands for an unresponsive host."
  @spec placeholder?(String.t()) :: boolean
  def placeholder?(name), do: String.starts_with?(name, @placeholder <> "@")

  defp inexact?(name, own) do
    with true <- is_binary(name) and String.valid?(name),
         [basename, host] <- String.split(name, "@"),
         true <- basename == own or String.ends_with?(basename, "*"),
         do: Node.alive?() and Epmd.in_use?(basename, host),
         else: (_exact -> false)
  end

  # A host with a connected node of this application is not asked again.
  defp registered({basename, host}, own, connected) do
    peers = Map.get(connected, host, [])
    {found, _unknown} = Native.discovery_identify(basename, own, peers)

    if Enum.any?(found, &(&1 in peers)), do: peers, else: query(host)
  end

  defp query(host) do
    case Epmd.query(host) do
      {:ok, entries} -> for {alive, _port} <- entries, do: List.to_string(alive)
      {:error, reason} when reason in [:econnrefused, :nxdomain] -> []
      {:error, _unreachable} -> [@placeholder]
    end
  end

  defp split(name), do: name |> String.split("@", parts: 2) |> List.to_tuple()
end
