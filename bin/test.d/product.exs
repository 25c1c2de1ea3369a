defmodule Product do
  @moduledoc false
  # The package's own modules. A test build also has those of test/support.

  def modules do
    Application.load(:tiebeam)

    for module <- Application.spec(:tiebeam, :modules),
        source = Path.relative_to_cwd(module.module_info(:compile)[:source]),
        not String.starts_with?(source, "test/"),
        do: module
  end

  def print_beams, do: Enum.each(modules(), &IO.puts(Path.relative_to_cwd(:code.which(&1))))
end
