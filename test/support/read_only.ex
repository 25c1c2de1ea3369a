defmodule Support.ReadOnly do
  @moduledoc "Runs commands that cannot write to certain directories, even as root."

  @unprivileged "setpriv --bounding-set=-dac_override --inh-caps=-dac_override"

  @doc "Returns the value for the tag `:skip`."
  def skip do
    case System.cmd("sh", ["-c", prefix() <> "true"], stderr_to_stdout: true) do
      {_output, 0} -> false
      _failed -> "root needs setpriv to give up its right to write"
    end
  end

  @doc "Calls `run` with a form of `command` that obeys permissions, while `paths` are read-only."
  def run(paths, command, run) do
    {"", 0} = System.cmd("chmod", ["-R", "a-w" | paths])
    run.(prefix() <> command)
  after
    System.cmd("chmod", ["-R", "u+w" | paths])
  end

  @doc "Creates a `cargo` in `directory` that fails to build like one that cannot download a crate."
  def denied_cargo(directory) do
    Support.UserShell.program(directory, "cargo", """
    [ "$1" = build ] || exec '#{System.find_executable("cargo")}' "$@"
    printf 'error: failed to download\\n\\nCaused by:\\n  Read-only file system (os error 30)\\n' >&2
    exit 101
    """)

    directory
  end

  defp prefix, do: if(System.cmd("id", ["-u"]) == {"0\n", 0}, do: @unprivileged <> " ", else: "")
end
