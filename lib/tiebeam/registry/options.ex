defmodule Tiebeam.Registry.Options do
  @moduledoc false
  # Checks the options of the functions for names and groups.

  alias Tiebeam.{Arguments, Table}

  # Look-ups call this function, mostly without options.
  def options!([], _known), do: []

  # `nil` stands for the default, except where it is a value: a name, a tag, or no resolver.
  def options!(options, known) do
    options
    |> Arguments.known!(known, &(&2 == nil or option?(&1, &2)))
    |> Enum.reject(fn {key, value} -> value == nil and key not in [:name, :resolve, :tag] end)
  end

  defp option?(:on_conflict, value), do: value in [:exit, :notify, :standby]
  defp option?(:resolve, {module, function}), do: is_atom(module) and is_atom(function)
  defp option?(:resolve, _value), do: false
  defp option?(:pid, value), do: is_pid(value)
  defp option?(:hide_suspect, value), do: is_boolean(value)
  defp option?(:limit, value), do: value == :infinity or (is_integer(value) and value >= 0)
  defp option?(_key, _value), do: true

  def scope!([]), do: :default
  def scope!(options), do: options!(options, [:scope])[:scope] || :default

  # Options given with a name take precedence over the cluster's, and those over the default.
  def conflict(cluster, options \\ [], default \\ :notify),
    do:
      [on_conflict: default]
      |> Keyword.merge(Table.Config.conflict(cluster))
      |> Keyword.merge(options)
end
