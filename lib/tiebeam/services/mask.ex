defmodule Tiebeam.Services.Mask do
  @moduledoc false
  # A Bloom filter of tags and metadata entries, as a small integer. A service matches a filter only
  # if its mask has all bits of the filter's, so ETS can skip most other rows without copying them.

  import Bitwise

  alias Tiebeam.Service
  alias Tiebeam.Services.Filter

  # The width of a small integer, without its sign.
  @bits 59

  @type t :: non_neg_integer

  @spec new(Filter.t() | Service.t() | nil) :: t
  def new(nil), do: 0

  def new(%{tags: tags, meta: meta}) do
    entries = if is_map(meta), do: Map.to_list(meta), else: []
    Enum.reduce(tags ++ entries, 0, &(&2 ||| 1 <<< :erlang.phash2(&1, @bits)))
  end

  @doc "Returns a match specification's guard. Each argument is a mask or a variable."
  @spec guard(service :: t | atom, filter :: t | atom) :: tuple
  def guard(service, filter), do: {:"=:=", {:band, service, filter}, filter}
end
