defmodule Tiebeam.Registry.API.Ambiguity do
  @moduledoc false
  # Refuses arguments that have two meanings, where the wrong guess would give a name two holders:
  #
  # - options in the place of metadata, which may be any term;
  # - a `:via` name written for `Registry` or Horde. Their `{registry, key, value}` reads as
  #   `{cluster, scope, name}` here, so two processes with different values could share a key.

  alias Tiebeam.Registry.{View, Views}
  alias Tiebeam.Table

  @doc """
  Raises if metadata has one of the `options` of `function`, whose caller has passed no options.
  Only the key is shown, because metadata may hold secrets.
  """
  @spec check_metadata!(term, options :: [atom], function :: String.t()) :: :ok
  def check_metadata!([{key, _value} | rest], options, function) do
    if key in options do
      raise ArgumentError,
            "#{function} got the option #{inspect(key)} in the place of the metadata; put the " <>
              "metadata, or nil, before the options. If you mean metadata, put [] after it"
    end

    check_metadata!(rest, options, function)
  end

  def check_metadata!(_metadata, _options, _function), do: :ok

  @doc "Records that the application uses an atom as a scope."
  @spec declare_scope(Tiebeam.name(), scope :: atom) :: true
  def declare_scope(cluster, scope), do: :ets.insert(Table.members_of(cluster), {{:scope, scope}})

  @doc "Raises if the last element of a `:via` tuple is ambiguous, or names no cluster."
  @spec check_via!(tuple) :: :ok
  def check_via!(name) do
    first = elem(name, 0)

    with [{:view, %View{}}] <- Table.read(first, fn -> :ets.lookup(first, :view) end) do
      raise ArgumentError,
            "#{inspect(first)} is a registry, not a cluster; use " <>
              "{:via, Tiebeam.GlobalRegistry, #{inspect(name)}}"
    end

    check_elements!(name)
  end

  defp check_elements!({cluster, scope, name} = via) when scope not in [:default, :strong] do
    # Strings, integers and tuples are typical names, and modules are typical keys.
    plain_scope? = is_atom(scope) and not match?("Elixir." <> _, Atom.to_string(scope))
    plain_name? = is_binary(name) or is_integer(name) or is_tuple(name)

    unless (plain_scope? and plain_name?) or declared?(cluster, scope) do
      raise ArgumentError,
            "ambiguous :via name #{inspect(via)}: Tiebeam.Registry expects " <>
              "{cluster, scope, name}. For {registry, key, value}, as in Horde and Registry, use " <>
              "Tiebeam.GlobalRegistry. If you mean a scope, write {cluster, scope, name, nil}"
    end

    :ok
  end

  defp check_elements!({_cluster, scope, _name, metadata}) do
    if scope != :strong and strong?(metadata) do
      raise ArgumentError,
            "a :via name got the option :scope in the place of the metadata; write " <>
              "{cluster, :strong, name}. If you mean metadata, put [] after it"
    end

    check_metadata!(metadata, [:on_conflict, :resolve], "a :via name")
  end

  defp check_elements!(_name), do: :ok

  # Metadata may be an improper list.
  defp strong?([{_key, _value} = pair | rest]), do: pair == {:scope, :strong} or strong?(rest)
  defp strong?(_metadata), do: false

  defp declared?(cluster, scope) do
    members = Table.read(cluster, fn -> Table.members_of(cluster) end)
    :ets.member(members, {:scope, scope}) or Views.get(cluster, scope, :unique) != nil
  end
end
