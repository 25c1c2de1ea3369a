defmodule Tiebeam.Discovery.Addresses do
  @moduledoc false
  # A host may be listed under several addresses, but its node answers to only one name.

  alias Tiebeam.Discovery.Name
  alias Tiebeam.Net.PortProbe

  @doc """
  Drops the names at addresses that the distribution cannot dial. If there are no others, they are
  kept, so that the failed dials are logged.
  """
  @spec reject_other_family([term]) :: [term]
  def reject_other_family(names) do
    other = %{{:ok, :inet} => :inet6, {:ok, :inet6} => :inet}[PortProbe.family()]
    with [] <- Enum.reject(names, &match?({_basename, ^other, _address}, parse(&1))), do: names
  end

  @doc "Replaces this node's basename at an address on which it listens with its actual name."
  @spec resolve_aliases([term]) :: [term]
  def resolve_aliases(names) do
    {own, addresses} = {Name.local_basename(), listen_addresses()}

    for name <- names do
      case parse(name) do
        {^own, _family, address} -> if address in addresses, do: "#{node()}", else: name
        _other -> name
      end
    end
  end

  defp listen_addresses do
    with any when any in [nil, {0, 0, 0, 0}, {0, 0, 0, 0, 0, 0, 0, 0}] <-
           Application.get_env(:kernel, :inet_dist_use_interface),
         {:ok, interfaces} <- :inet.getifaddrs() do
      for {_name, options} <- interfaces, {:addr, address} <- options, do: address
    else
      {:error, _reason} -> []
      address -> [address]
    end
  end

  defp parse(name) when is_binary(name) do
    with [basename, host] <- :binary.split(name, "@"),
         {:ok, address} <- :inet.parse_strict_address(:binary.bin_to_list(host)),
         do: {basename, if(tuple_size(address) == 4, do: :inet, else: :inet6), address},
         else: (_host_name -> nil)
  end

  defp parse(_other), do: nil
end
