defmodule Tiebeam.Native.Digest do
  @moduledoc false
  # Makes Mix compile `Tiebeam.Native` again when the content of the NIF's sources has changed.
  # That module cannot answer `__mix_recompile__?/0` itself, because asking it would load the NIF.

  alias Tiebeam.Native.Sources

  @digest Sources.digest(Path.expand("../../..", __DIR__))

  @doc "Returns the digest of the NIF's sources at compile time."
  @spec value :: String.t()
  def value, do: @digest

  # Mix calls this in the package's root, which may have moved.
  @doc false
  @spec __mix_recompile__? :: boolean
  def __mix_recompile__?, do: Sources.digest(".") != @digest
end
