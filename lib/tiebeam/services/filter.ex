defmodule Tiebeam.Services.Filter do
  @moduledoc false
  # A service filter. It is validated in the caller, and applied there and in the server.

  alias Tiebeam.{Arguments, Registry, Service}
  alias Tiebeam.Registry.Reads.Selection

  @defaults [name: nil, tag: [], meta: %{}, status: :alive, scope: :services]

  # `name` is `:any` or `{:name, name}`, because `nil` is a valid name.
  defstruct name: :any, tags: [], meta: %{}, status: :alive, scope: :services

  @type t :: %__MODULE__{
          name: :any | {:name, Registry.name()},
          tags: [Registry.name()],
          meta: map,
          status: :alive | :suspect | :any,
          scope: Registry.scope()
        }

  @spec new!(keyword) :: t
  def new!(options) do
    %{tag: tag, meta: meta, status: status, scope: scope} = Arguments.options!(options, @defaults)
    tags = List.wrap(tag)
    if List.improper?(tags), do: invalid!(:tag, tag)
    unless is_map(meta), do: invalid!(:meta, meta)
    unless status in [:alive, :suspect, :any], do: invalid!(:status, status)
    unless is_atom(scope), do: invalid!(:scope, scope)

    name =
      with {:ok, name} <- Keyword.fetch(options, :name), do: {:name, name}, else: (:error -> :any)

    %__MODULE__{name: name, tags: tags, meta: meta, status: status, scope: scope}
  end

  @doc "Returns whether a service matches the filter. Ignores the scope."
  @spec matches?(t, Service.t() | nil) :: boolean
  def matches?(_filter, nil), do: false

  def matches?(filter, service) do
    filter.name in [:any, {:name, service.name}] and
      filter.status in [:any, service.status] and
      tagged?(filter, service) and
      contains?(service.meta, filter.meta)
  end

  @doc "Returns whether a service, or the metadata of its row, has all of the filter's tags."
  @spec tagged?(t, term) :: boolean
  def tagged?(%{tags: []}, _any), do: true
  def tagged?(filter, %{tags: tags}), do: Enum.all?(filter.tags, &Selection.tag?(tags, &1))
  def tagged?(_filter, _untagged), do: false

  defp contains?(_meta, expected) when expected == %{}, do: true

  defp contains?(%{} = meta, expected) do
    # The filter's metadata may be a struct, which is not enumerable.
    expected
    |> Map.to_list()
    |> Enum.all?(fn {key, value} ->
      is_map_key(meta, key) and :erlang.map_get(key, meta) === value
    end)
  end

  defp contains?(_meta, _expected), do: false

  defp invalid!(key, value),
    do: raise(ArgumentError, "the option #{inspect(key)} cannot be #{inspect(value)}")
end
