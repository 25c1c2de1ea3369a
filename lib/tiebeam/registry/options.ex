defmodule Tiebeam.Registry.Options do
  @moduledoc false
  # Validates the options of registry and group functions.

  alias Tiebeam.{Arguments, Table}

  # Fast path for lookups, which rarely have options.
  def options!([], _known), do: []

  # `nil` stands for the default, except where it is a value: a name, a tag, or no resolver.
  def options!(options, known) do
    options
    |> Arguments.check_known!(known, &(&2 == nil or option?(&1, &2)))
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

  # Per-name options override the cluster's, which override the default: the first occurrence of a
  # key counts.
  def conflict(cluster, options \\ [], default \\ :notify),
    do: options ++ Table.Config.conflict(cluster) ++ [on_conflict: default]
end
