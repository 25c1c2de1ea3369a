# The functions behind bin/test, with mocks of cargo and mix.
defmodule RunnerTest do
  use ExUnit.Case, async: true

  alias Support.{Scratch, UserShell}

  test "a failed part skips no other, and the summary says how to repeat it" do
    assert {output, 1} =
             bash("""
             part_first() { false; echo continued; }
             part_second() { omitted "needs root" "a check"; }
             run_parts "bin/test full" first second; summary
             """)

    assert output =~ "Not run:\n  a check (needs root)\n"
    assert String.ends_with?(output, "failure:\n  bin/test full first\n")
    refute output =~ "continued"
  end

  test "a run that ends early says why" do
    assert {output, 3} = bash(~S(step checks quietly sh -c 'echo "the cause"; exit 3'; summary))
    assert output =~ ~r/the cause\n\nFailed after \d+ s: "checks" exited with status 3\.\n\z/
    assert {output, 1} = bash("step first true; grep -q x /dev/null; summary")
    assert output =~ ~s("grep -q x /dev/null" exited with status 1)
  end

  test "a failure in the background fails the run" do
    assert {output, 3} = bash("when_idle sh -c 'echo cause; exit 3'; step build await_idle_job")
    assert output =~ "== build\ncause\n"
  end

  test "a passing run ends with its counts and its time" do
    assert {output, 0} =
             bash("""
             cargo() { echo "test result: ok. 3 passed; 0 failed; 1 ignored"; }
             cargo_test; cargo_test; summary
             """)

    assert output =~ ~r/Rust: 6 passed, 0 failed, 2 skipped\nPassed in \d+ s\.\n\z/
  end

  test "a step prints its time, and a run its ten slowest tests" do
    assert {output, 0} =
             bash("""
             cargo() { for n in $(seq 12); do echo "test ring::t$n ... ok <$n.04s>"; done; }
             step tests cargo_test; summary
             """)

    cpu = if File.exists?("/proc/stat"), do: ", CPU \\d+ s"
    assert output =~ ~r/== tests\n\.{12}== tests took \d+ s#{cpu}\n/
    slowest = for n <- 12..3//-1, do: String.pad_leading("#{n}.0", 7) <> " s  ring::t#{n}\n"
    assert output =~ "Slowest tests:\n#{slowest}Passed"
  end

  test "a failed run ends with a command for each failed Rust test and crashed binary" do
    assert {output, 1} =
             bash("""
             cargo() { cat <<'END'; return 101; }
             failures:

             ---- ring::order stdout ----
                 output

             failures:
                 pool::weight
                 ring::order

             test result: FAILED. 3 passed; 2 failed; 0 ignored
             error: test failed, to rerun pass `-p tiebeam_node --test node`
             ..error: test failed, to rerun pass `-p tiebeam_core --lib`
             END
             SEED=7; keep_going all cargo_test; summary
             """)

    assert String.ends_with?(output, """
           failure:
             SEED=7 bin/test rust --lib
             SEED=7 bin/test rust --test node -- --include-ignored --exact pool::weight
             SEED=7 bin/test rust --test node -- --include-ignored --exact ring::order
           """)
  end

  test "a failed run ends with a command for each failed ExUnit test" do
    File.write!(file = Scratch.path(), """
    ExUnit.start(formatters: [Support.Report], seed: 7)
    defmodule ExampleTest do
      use ExUnit.Case
      test "passes", do: assert(true)
      test "fails", do: flunk()
    end
    """)

    ebin = Application.app_dir(:tiebeam, "ebin")
    assert {output, 1} = bash("keep_going all elixir -pa '#{ebin}' '#{file}'; summary")
    assert output =~ "Elixir: 1 passed, 1 failed, 0 skipped\n"
    assert output =~ " s  #{file}:4\n"
    assert String.ends_with?(output, "failure:\n  mix test --seed 7 #{file}:5\n")
  end

  test "the VMs run each file once, also after a batch has failed" do
    assert {output, 1} =
             bash(~S"""
             mix() { shift; printf 'ran %s\n' "$@"; false; }
             TEST_VMS=3 with_minimal_otp mix_test "$(files_without no_such_tag)" --trace; summary
             """)

    ran = for "ran test/" <> file <- String.split(output, "\n"), do: "test/" <> file
    assert Enum.sort(ran) == Enum.sort(Path.wildcard("test/**/*_test.exs"))
  end

  test "a file is left out only if all its modules are" do
    directory = Scratch.dir()
    {quick, slow} = {"  use ExUnit.Case\n", "  use Support.NodeCase\n  @moduletag :full\n"}
    File.mkdir!(Path.join(directory, "test"))

    for {name, text} <- [quick: quick, slow: slow, mixed: slow <> quick],
        do: File.write!(Path.join(directory, "test/#{name}_test.exs"), text)

    assert bash("cd '#{directory}'; files_without full") ==
             {"test/mixed_test.exs\ntest/quick_test.exs\n", 0}
  end

  test "the tests raise a low limit of open files" do
    {limit, 0} = System.cmd("bash", ["-c", "ulimit -Sn 256; . bin/test.d/common; ulimit -Sn"])
    assert String.to_integer(String.trim(limit)) > 256
  end

  test "the quick tests see only the applications that are installed" do
    check = "io:write([code:which(M) =/= non_existing || M <- [ssl, merl, xmerl]]), halt()."
    assert bash("with_minimal_otp erl -noshell -eval '#{check}'") == {"[true,false,false]", 0}
  end

  defp bash(script) do
    script = "set -euo pipefail; . bin/test.d/common\n" <> script
    System.cmd("bash", ["-c", script], env: UserShell.clean_env(), stderr_to_stdout: true)
  end
end
