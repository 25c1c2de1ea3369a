# Runs bin/setup with a PATH of mock tools.
defmodule SetupTest do
  use ExUnit.Case, async: true

  alias Support.{Scratch, UserShell}

  for {subject, tools} <- [
        {"Rust 1.63.0", cargo: "echo cargo 1.63.0"},
        {"OTP 24", erl: "echo 24"},
        {"Elixir 1.13.4", erl: "echo 25", elixir: "echo 1.13.4"},
        {"this distribution's OTP 24.2.1", "apt-cache": "echo '  Candidate: 1:24.2.1+dfsg-1'"},
        {"this distribution's Elixir 1.9.1",
         erl: "echo 25", erlc: "", epmd: "", "apt-cache": "echo '  Candidate: 1.9.1.dfsg-1'"}
      ] do
    test "#{subject} is rejected before anything is installed" do
      assert {output, 2, ""} = run(unquote(tools))
      assert output =~ "#{unquote(subject)} is too old"
    end
  end

  test "supported versions are installed" do
    assert {_output, 0, calls} = run("apt-cache": "echo '  Candidate: 1:25.2.3+dfsg-1'")
    assert calls =~ ~r/install .*erlang-base .*elixir/
  end

  # Returns the output, the exit status and the calls to apt-get.
  defp run(tools) do
    {path, calls} = {Scratch.dir(), Scratch.file()}
    defaults = [cargo: "echo cargo 1.100.0", id: "echo 0", "apt-get": ~s(echo "$@" >> #{calls})]
    for {name, script} <- defaults ++ tools, do: UserShell.program(path, "#{name}", script)

    for name <- ~w(cut head mktemp rm sed sort),
        do: File.ln_s!(System.find_executable(name), Path.join(path, name))

    {output, status} =
      System.cmd(Path.expand("bin/setup"), [], env: [{"PATH", path}], stderr_to_stdout: true)

    {output, status, File.read!(calls)}
  end
end
