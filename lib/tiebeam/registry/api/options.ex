defmodule Tiebeam.Registry.API.Options do
  @moduledoc false
  # Validates the options of registry and group functions.

  alias Tiebeam.{Arguments, Table}

  @types [
    on_conflict: :on_conflict,
    resolve: :function,
    replace: :boolean,
    last_metadata: :boolean,
    pid: :pid,
    hide_suspect: :boolean,
    limit: :limit,
    timeout: :timeout
  ]

  # Fast path for lookups, which rarely have options.
  def options!([], _known), do: []

  def options!(options, known) do
    options = write_options!(options, known)

    if is_atom(options[:scope]),
      do: options,
      else:
        raise(
          ArgumentError,
          "the option :scope cannot be #{inspect(options[:scope])}; it must be an atom"
        )
  end

  # For a function that returns an invalid scope as an error.
  def write_options!([], _known), do: []

  # `nil` stands for the default, except where it is a value: a name, a tag, or no resolver.
  def write_options!(options, known) do
    options
    |> Arguments.check_types!(known, @types)
    |> Enum.reject(fn {key, value} -> value == nil and key not in [:name, :resolve, :tag] end)
  end

  def scope!([]), do: :default
  def scope!(options), do: options!(options, [:scope])[:scope] || :default

  def write_scope!(options), do: write_options!(options, [:scope])[:scope] || :default

  # Per-name options override the cluster's, which override the default: the first occurrence of a
  # key counts.
  def conflict(cluster, options \\ [], default \\ :notify),
    do: options ++ Table.Config.conflict(cluster) ++ [on_conflict: default]
end
