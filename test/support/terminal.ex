defmodule Support.Terminal do
  @moduledoc "Runs a command in a terminal, which the `script` of util-linux provides."

  # Without a known terminal type, OTP 25 starts a local shell instead of a remote one.
  @script ~s(exec env TERM=xterm timeout -k 1 60 script -qec "$1" /dev/null <>"$2")

  @doc "Returns the value of the tag `skip`. macOS lacks `timeout`, and has another `script`."
  def skip do
    {_output, status} =
      System.cmd("/bin/sh", arguments("true", "/dev/null"), stderr_to_stdout: true)

    status != 0 && "needs timeout, and the script of util-linux"
  end

  @doc "Returns the child specification of a `Support.OsProcess`, whose input stays open and empty."
  def spec(command) do
    fifo = Support.Scratch.path()
    {_, 0} = System.cmd("mkfifo", [fifo])
    {Support.OsProcess, {"/bin/sh", arguments(command, fifo), label: command}}
  end

  defp arguments(command, input), do: ["-c", @script, "shell", command, input]
end
