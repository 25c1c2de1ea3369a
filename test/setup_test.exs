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

  test "a failed part skips no other, and the summary says how to repeat it" do
    script = """
    set -eu; . bin/test.d/common
    part_first() { false; echo continued; }
    part_second() { omitted "needs root" "a check"; }
    run_parts "bin/test full" first second; summary
    """

    assert {output, 1} = System.cmd("bash", ["-c", script])
    assert output =~ "parts:\n  bin/test full first\nNot run:\n  a check (needs root)\n"
    refute output =~ "continued"
  end

  test "the tests raise a low limit of open files" do
    {limit, 0} = System.cmd("bash", ["-c", "ulimit -Sn 256; . bin/test.d/common; ulimit -Sn"])
    assert String.to_integer(String.trim(limit)) > 256
  end

  test "the quick tests see only the applications that are installed" do
    check = "io:write([code:which(M) =/= non_existing || M <- [ssl, merl, xmerl]]), halt()."
    script = ~s(. bin/test.d/common; with_minimal_otp erl -noshell -eval "$0")
    assert System.cmd("bash", ["-c", script, check]) == {"[true,false,false]", 0}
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
