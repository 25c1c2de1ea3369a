defmodule Tiebeam.RustService.Client.Keywords do
  @moduledoc false
  # Checks the keyword lists among the arguments of a call. Serde ignores unknown keys, so a
  # misspelt option or a misplaced call option would otherwise vanish.

  @call_options [:timeout, :traceparent, :max_demand]

  @typedoc """
  The keys that a type accepts, each with those of its value. `nil` accepts any but a call option,
  and `:term` any at all.
  """
  @type keys :: [{atom, keys}] | :term | nil

  @doc "Returns the keys of a type of the contract."
  @spec keys(term) :: keys
  def keys({:fields, fields}), do: for({name, type} <- fields, do: {name, keys(type)})
  def keys({:union, [type, {:literal, nil}]}), do: keys(type)
  def keys(:term), do: :term
  def keys(_type), do: nil

  @doc "Checks the arguments, and returns the call options. These are `nil` if none were given."
  @spec check!([term], [{atom, keys}], keyword | nil, mfa) :: keyword
  def check!([], [], nil, _mfa), do: []
  def check!([], [], options, _mfa), do: options

  def check!(
        [value | values],
        [{name, keys} | parameters],
        options,
        {module, function, arity} = mfa
      ) do
    if error =
         ((values == [] and options == nil) && misplaced(value, keys)) || unknown(value, keys) do
      raise ArgumentError,
            "invalid argument `#{name}` of #{Exception.format_mfa(module, function, arity)}: " <>
              error
    end

    check!(values, parameters, options, mfa)
  end

  defp misplaced([{key, _value} | pairs], keys) when is_atom(key) and keys != :term do
    cond do
      key not in @call_options or Keyword.has_key?(keys || [], key) ->
        misplaced(pairs, keys)

      keys == nil ->
        "#{inspect(key)} is a call option; pass call options as a further argument, " <>
          "or pass [] there if this list is meant for Rust"

      true ->
        "#{inspect(key)} is a call option; pass call options as a further argument"
    end
  end

  defp misplaced(_value, _keys), do: nil

  defp unknown([{key, value} | pairs], keys) when is_atom(key) and is_list(keys) do
    case Keyword.fetch(keys, key) do
      {:ok, nested} ->
        unknown(value, nested) || unknown(pairs, keys)

      :error ->
        "unknown key #{inspect(key)}; the keys are #{Enum.map_join(keys, ", ", &inspect(elem(&1, 0)))}"
    end
  end

  defp unknown([flag | pairs], keys) when is_atom(flag), do: unknown([{flag, true} | pairs], keys)
  defp unknown(_value, _keys), do: nil
end
