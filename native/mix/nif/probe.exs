defmodule Mix.TiebeamNif.Probe do
  @moduledoc false
  # Detects a library that was linked against other system libraries, which Cargo does not track.

  @doc """
  Returns whether the system's dynamic linker accepts a library. None of its functions is bound,
  because they belong to another module.
  """
  def links?(library) do
    case :erlang.load_nif(to_charlist(Path.rootname(library)), 0) do
      # The VM looks for this symbol only after the library has been linked.
      {:error, {:load_failed, text}} -> :string.find(text, ~c"nif_init") != :nomatch
      _linked -> true
    end
  end
end
