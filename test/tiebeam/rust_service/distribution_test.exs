defmodule Tiebeam.RustService.DistributionTest do
  use ExUnit.Case, async: true

  alias Support.{Scratch, UserShell}

  # Prints the results of concurrent starts, and the variable that they must restore.
  @script """
  start = fn _ -> Tiebeam.RustService.Instance.Distribution.ensure_started(%{start_distribution: true}) end
  results = 1..4 |> Task.async_stream(start, max_concurrency: 4, timeout: :infinity) |> Enum.uniq()
  IO.inspect({results, Node.alive?(), System.get_env("XDG_CONFIG_HOME")}, width: :infinity)
  """

  setup do
    dir = Scratch.dir()
    File.write!(Path.join(dir, "start.exs"), @script)
    File.mkdir!(Path.join(dir, "tmp"))
    %{dir: dir}
  end

  @tag skip: :os.type() == {:unix, :darwin} && "OTP ignores XDG_CONFIG_HOME on macOS"
  test "starting needs no home directory, and leaves no file", %{dir: dir} do
    for home <- [Path.join(dir, "missing"), dir] do
      assert start(dir, home) =~ ~s({[ok: :ok], true, "/nonexistent"})
    end

    assert Enum.sort(File.ls!(dir)) == ["start.exs", "tmp"]
    assert File.ls!(Path.join(dir, "tmp")) == []
  end

  test "a cookie file that OTP rejects is reported with a remedy", %{dir: dir} do
    File.write!(Path.join(dir, ".erlang.cookie"), "secret")
    File.chmod!(Path.join(dir, ".erlang.cookie"), 0o644)
    assert start(dir, dir) =~ "OTP cannot use ~/.erlang.cookie; fix its permissions"
  end

  test "a cookie file that another VM is still creating is awaited", %{dir: dir} do
    File.write!(Path.join(dir, ".erlang.cookie"), "")
    File.chmod!(Path.join(dir, ".erlang.cookie"), 0o644)

    # The file is completed once OTP has rejected it.
    File.write!(Path.join(dir, "start.exs"), """
    complete = fn _event, _argument ->
      File.write(".erlang.cookie", "secret")
      File.chmod(".erlang.cookie", 0o400)
      :stop
    end

    :logger.add_primary_filter(:complete, {complete, nil})
    #{@script}
    """)

    assert start(dir, dir) =~ "{[ok: :ok], true"
  end

  defp start(dir, home) do
    env = [{"HOME", home}, {"TMPDIR", Path.join(dir, "tmp")}, {"XDG_CONFIG_HOME", "/nonexistent"}]
    libs = {"ERL_LIBS", Path.dirname(Application.app_dir(:tiebeam))}
    # A version manager's shim would need the real home directory.
    programs = Path.expand("../../bin", :code.lib_dir(:elixir))
    UserShell.run!("elixir start.exs", dir, programs: programs, env: [libs | env])
  end
end
