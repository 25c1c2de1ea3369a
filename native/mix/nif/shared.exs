defmodule Mix.TiebeamNif.Shared do
  @moduledoc false
  # Loads the modules that the NIF and the services share. The NIF is built before the package is
  # compiled, so it gets copies under other names. These modules cannot refer to any in `lib/`.

  @doc "Defines `Mix.TiebeamNif.Name` as a copy of `Mix.Tiebeam.Name`. List dependencies first."
  def load(names) do
    for name <- names, not :erlang.module_loaded(Module.concat(Mix.TiebeamNif, name)) do
      file = Path.expand("../#{Macro.underscore(name)}.ex", __DIR__)

      file
      |> File.read!()
      |> String.replace("Mix.Tiebeam.", "Mix.TiebeamNif.")
      |> Code.compile_string(file)
    end
  end
end
