# A mock of Cargo, whose build script never finishes.
defmodule Mix.Tiebeam.CargoTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.{Scratch, UserShell}

  @moduletag :extended

  @build """
  job = %{subject: "lab", directory: ".", env: [], profile: "dev", arguments: [], announcement: nil}
  Mix.Tiebeam.Cargo.build(job)
  """

  test "killing Mix stops Cargo and its build scripts" do
    dir = Scratch.dir()
    pids = Path.join(dir, "pids")

    # The build script ignores SIGTERM.
    UserShell.program(dir, "cargo", """
    trap '' TERM
    sleep 120 &
    trap - TERM
    echo $$ $! >'#{pids}'
    echo building
    wait
    """)

    File.write!(Path.join(dir, "build.exs"), """
    defmodule Killer do
      def info("building"), do: System.cmd("sh", ["-c", "kill -s KILL \#{System.pid()}"])
    end

    Mix.start()
    Mix.shell(Killer)
    #{@build}
    """)

    env = [{"ERL_LIBS", Path.dirname(Application.app_dir(:tiebeam))}, {"TMPDIR", dir}]
    assert {_output, 137} = UserShell.run("elixir build.exs", dir, programs: dir, env: env)
    assert [cargo, script] = String.split(File.read!(pids))
    eventually(fn -> not running?(cargo) and not running?(script) end)
    eventually(fn -> Path.wildcard("#{dir}/tiebeam-cargo-*") == [] end)
  end

  @tag :full
  test "a silent build shows progress" do
    dir = Scratch.dir()
    UserShell.program(dir, "cargo", "exec sleep 120")

    File.write!(Path.join(dir, "build.exs"), """
    defmodule Halter do
      def info(line) do
        IO.puts(line)
        System.halt()
      end
    end

    Mix.start()
    Mix.shell(Halter)
    #{@build}
    """)

    env = [{"ERL_LIBS", Path.dirname(Application.app_dir(:tiebeam))}]
    assert {output, 0} = UserShell.run("elixir build.exs", dir, programs: dir, env: env)
    assert output =~ ~r/^ +Building lab \(\d+ s\)$/
  end

  defp running?(pid) do
    {state, _status} = System.cmd("ps", ["-o", "stat=", "-p", pid])
    state =~ ~r/^\s*[^Z\s]/
  end
end
