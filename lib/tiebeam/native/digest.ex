defmodule Tiebeam.Native.Digest do
  @moduledoc false
  # The digest that the NIF must have. Mix compiles this module again, and no other, when the
  # content of the NIF's sources has changed: IEx would unload a recompiled `Tiebeam.Native`.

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
