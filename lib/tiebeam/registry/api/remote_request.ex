defmodule Tiebeam.Registry.API.RemoteRequest do
  @moduledoc false
  # Parses registry requests from other nodes, in the same forms that a Rust node accepts. Forms
  # of equal length are distinguished by the last element: metadata follows a pid.

  alias Tiebeam.{Group, Registry}

  @type t ::
          {:read, (Tiebeam.name() -> term)}
          | {:long_read, (Tiebeam.name() -> term)}
          | {:change, :register | :unregister | :join | :leave, scope :: atom, Registry.name(),
             pid | nil, Registry.metadata()}

  @doc "Returns the parsed request, or `nil` if it is not about names or groups."
  @spec parse(term) :: t | {:error, {:invalid_scope, String.t()}} | nil
  def parse({:names}), do: parse({:names, :default})
  def parse(:names), do: parse({:names, :default})
  def parse(:groups), do: parse({:groups, :default})
  def parse({:names, scope}), do: read(:long_read, scope, &names(&1, &2))
  def parse({:groups, scope}), do: read(:long_read, scope, &groups(&1, &2))
  def parse({:members, group}), do: parse({:members, :default, group})

  def parse({:members, scope, group}),
    do: read(:long_read, scope, &Group.members(&1, group, scope: &2))

  def parse({:whereis, name}), do: parse({:whereis, :default, name})

  def parse({:whereis, scope, name}),
    do: read(:read, scope, &Registry.whereis(&1, name, scope: &2))

  def parse({:lookup, name}), do: parse({:lookup, :default, name})
  def parse({:lookup, scope, name}), do: read(:read, scope, &Registry.lookup(&1, name, scope: &2))

  def parse({operation, name, pid}) when operation in [:register, :join] and is_pid(pid),
    do: change(operation, :default, name, pid, nil)

  def parse({operation, scope, name, pid}) when operation in [:register, :join] and is_pid(pid),
    do: change(operation, scope, name, pid, nil)

  def parse({operation, scope, name, pid, meta})
      when operation in [:register, :join] and is_pid(pid),
      do: change(operation, scope, name, pid, meta)

  def parse({:unregister, name}), do: change(:unregister, :default, name, nil, nil)
  def parse({:unregister, scope, name}), do: change(:unregister, scope, name, nil, nil)
  def parse({:leave, group, pid}) when is_pid(pid), do: change(:leave, :default, group, pid, nil)

  def parse({:leave, scope, group, pid}) when is_pid(pid),
    do: change(:leave, scope, group, pid, nil)

  def parse(:all_names),
    do: {:long_read, &Enum.to_list(Registry.Reads.Scan.names(&1, :application, :metadata))}

  def parse(:all_groups), do: {:long_read, &Registry.Reads.Scan.members/1}

  def parse({:child_names, pid}) when is_pid(pid),
    do: {:read, &Registry.Driver.child_names(&1, pid)}

  def parse(_request), do: nil

  defp read(kind, scope, read) do
    with scope when is_atom(scope) <- scope(scope), do: {kind, &read.(&1, scope)}
  end

  defp change(operation, scope, name, pid, meta) do
    with scope when is_atom(scope) <- scope(scope),
         do: {:change, operation, scope, name, pid, meta}
  end

  # Accepts a scope as an atom or a string.
  defp scope(scope) when is_atom(scope), do: scope

  defp scope(scope) when is_binary(scope) and byte_size(scope) in 1..255 do
    if String.valid?(scope), do: String.to_atom(scope), else: scope({})
  end

  defp scope(_scope),
    do:
      {:error,
       {:invalid_scope, "invalid scope: expected an atom or a string of at most 255 bytes"}}

  defp names(cluster, scope),
    do: Registry.select(cluster, [{{:_, :_, :_}, [], [:"$_"]}], scope: scope)

  defp groups(cluster, scope) do
    cluster
    |> Group.rows(scope, :any)
    |> Registry.Reads.Listing.filter(&elem(&1, 1))
    |> Enum.group_by(&elem(&1, 0), fn {_group, pid, meta, _owner} -> {pid, meta} end)
    |> Map.to_list()
  end
end
