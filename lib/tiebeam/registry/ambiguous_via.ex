defmodule Tiebeam.Registry.AmbiguousVia do
  @moduledoc false
  # Warns of a `:via` name that was probably written for `Registry` or Horde. Their
  # `{registry, key, value}` reads as `{cluster, scope, name}` here, so two processes with
  # different values could start under one key.

  require Logger

  alias Tiebeam.Registry.{View, Views}
  alias Tiebeam.Table

  @doc "Records that the application uses an atom as a scope."
  @spec declare(Tiebeam.name(), scope :: atom) :: true
  def declare(cluster, scope), do: :ets.insert(Table.members_of(cluster), {{:scope, scope}})

  @doc "Logs once per cluster. Raises if the name begins with a `Tiebeam.GlobalRegistry`."
  @spec check!(tuple) :: :ok
  def check!(name) do
    first = elem(name, 0)

    case Table.read(first, fn -> :ets.lookup(first, :view) end) do
      [{:view, %View{cluster: cluster}}] ->
        warn(cluster, name)

        raise ArgumentError,
              "#{inspect(first)} is a registry, not a cluster; use " <>
                "{:via, Tiebeam.GlobalRegistry, #{inspect(name)}}"

      _cluster ->
        if ambiguous?(name), do: warn(first, name), else: :ok
    end
  end

  # Strings, integers and tuples are typical names, and modules are typical keys.
  defp ambiguous?({cluster, scope, name}) when scope not in [:default, :strong] do
    plain_scope? = is_atom(scope) and not match?("Elixir." <> _, Atom.to_string(scope))
    plain_name? = is_binary(name) or is_integer(name) or is_tuple(name)
    not ((plain_scope? and plain_name?) or declared?(cluster, scope))
  end

  defp ambiguous?(_name), do: false

  defp declared?(cluster, scope) do
    members = Table.read(cluster, fn -> Table.members_of(cluster) end)
    :ets.member(members, {:scope, scope}) or Views.get(cluster, scope, :unique) != nil
  end

  defp warn(cluster, name) do
    if Table.Config.log_once?(cluster, :ambiguous_via) do
      Logger.warning(
        "#{inspect(cluster)}: ambiguous :via name #{inspect(name)}: Tiebeam.Registry expects " <>
          "{cluster, scope, name}. For {registry, key, value}, as in Horde and Registry, use " <>
          "Tiebeam.GlobalRegistry. If you mean a scope, write {cluster, scope, name, nil}"
      )
    end

    :ok
  end
end
