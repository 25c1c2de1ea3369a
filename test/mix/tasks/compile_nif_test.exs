# How a published package obtains its NIF at compile time.
defmodule Mix.Tasks.CompileNifTest do
  use ExUnit.Case

  @moduletag :full

  alias Support.{FileServer, Net, UserShell}

  # The tests were compiled with this library, so this VM can load it.
  @library "_build/test/lib/tiebeam/priv/native/tiebeam_nif.so"
  @task "mix compile.tiebeam_nif"

  setup_all do
    dir = Support.Scratch.dir()
    served = Path.join(dir, "served")
    File.mkdir_p!(served)

    release = FileServer.start(served)
    library = UserShell.publish(served, @library)
    package = Path.join(dir, "package")
    UserShell.build_package(package, release, [library])

    rust = UserShell.rust(Path.join(dir, "rust"), "1.63.0")
    %{folder: dir, package: package, release: release, library: library, rust: rust}
  end

  # Each test compiles into its own directory, with a Rust toolchain that is too old.
  setup %{folder: dir, rust: rust} do
    build = Path.join(dir, "build#{System.unique_integer([:positive])}")

    compile = fn package, env ->
      UserShell.run(@task, package, programs: rust, env: [{"MIX_BUILD_PATH", build} | env])
    end

    %{compile: compile, installed: Path.join(build, "lib/tiebeam/priv/native/tiebeam_nif.so")}
  end

  test "the prebuilt NIF is downloaded once", %{installed: installed} = context do
    assert {output, 0} = context.compile.(context.package, [])

    assert output =~
             "fetching the NIF from #{context.release}/#{Path.basename(context.library)}"

    assert File.read!(installed) == File.read!(@library)
    assert {"", 0} = context.compile.(context.package, [{"TIEBEAM_NIF_FROM", "/nowhere"}])
  end

  test "the NIF source can be a directory or URL", context do
    for from <- [Path.dirname(context.library), context.release <> "/"] do
      File.rm(context.installed)
      assert {output, 0} = context.compile.(context.package, [{"TIEBEAM_NIF_FROM", from}])
      assert output =~ from
      assert File.exists?(context.installed)
    end
  end

  test "a checksum mismatch is rejected", context do
    from = folder(context, "damaged")
    <<first, rest::binary>> = File.read!(context.library)
    File.write!(Path.join(from, Path.basename(context.library)), <<first + 1, rest::binary>>)
    assert refused(context, from) =~ "is not the file that was published with this package"
  end

  test "a NIF of other sources is not packaged", context do
    dir = folder(context, "stale")
    File.write!(Path.join(dir, "nif"), Tiebeam.Native.Sources.stamp("0badcafe"))
    library = UserShell.publish(dir, Path.join(dir, "nif"))

    assert_raise ExUnit.AssertionError, ~r/was built from other sources/, fn ->
      UserShell.build_package(Path.join(dir, "package"), context.release, [library])
    end
  end

  test "a failed download suggests a fix", context do
    assert refused(context, context.release <> "/elsewhere") =~ "HTTP 404"

    assert refused(context, "http://127.0.0.1:#{Net.free_port()}") =~
             "failed to connect (econnrefused"

    # The mirror has only another version.
    from = folder(context, "old")

    File.cp!(
      context.library,
      Path.join(from, "tiebeam_nif-0.0.1-nif-2.16-x86_64-unknown-linux-gnu.so")
    )

    assert refused(context, from) =~ "no such file or directory"
  end

  test "an unsupported target requires a recent Rust toolchain", context do
    package = folder(context, "other")

    {:ok, [address | _]} =
      :file.consult(Path.join(context.package, "native/tiebeam_nif/prebuilt.config"))

    File.cp_r!(context.package, package)
    other = {:library, "sparc-sun-solaris", "2.16", "tiebeam_nif.so", ""}
    text = for term <- [address, other], do: :io_lib.format("~p.~n", [term])
    File.write!(Path.join(package, "native/tiebeam_nif/prebuilt.config"), text)

    for {package, env} <- [{package, []}, {context.package, [{"TIEBEAM_BUILD", "1"}]}] do
      assert {output, 1} = context.compile.(package, env)

      assert output =~
               ~r"\S+/cargo is 1\.63\.0, and building the NIF requires Rust 1\.\d+\. Install Rust from https://rustup\.rs"
    end

    UserShell.rust(context.rust <> "_new", "1.999.0")

    options = [
      programs: context.rust <> "_new",
      env: [{"MIX_BUILD_PATH", Path.join(context.folder, "new")}]
    ]

    assert {output, 1} = UserShell.run(@task, package, options)

    assert output =~
             ~r"^tiebeam: no prebuilt NIF for .+; building the NIF with cargo, which takes a few minutes$"m

    # The output of cargo is shown.
    assert output =~ "cargo was asked"
  end

  if Mix.Tiebeam.Target.system().glibc do
    test "an old glibc triggers a source build", context do
      programs = UserShell.rust(folder(context, "old_glibc"), "1.999.0")
      UserShell.program(programs, "getconf", "echo 'glibc 2.9'")
      options = [programs: programs, env: [{"MIX_BUILD_PATH", Path.join(programs, "build")}]]
      assert {output, 1} = UserShell.run(@task, context.package, options)

      assert output =~
               ~r"the prebuilt NIF needs glibc 2\.\d+ and this system has 2\.9; building the NIF with cargo"

      assert output =~ "cargo was asked"
    end
  end

  test "a cargo failure includes its output", context do
    rust = UserShell.rust(folder(context, "unchosen"), "1.999.0")
    UserShell.program(rust, "cargo", "echo 'No version is set for command cargo'; exit 126")

    options = [
      programs: rust,
      env: [{"TIEBEAM_BUILD", "1"}, {"MIX_BUILD_PATH", Path.join(rust, "build")}]
    ]

    assert {output, 1} = UserShell.run(@task, context.package, options)
    assert output =~ "failed to run #{rust}/cargo (building the NIF requires Rust 1."
    assert output =~ "): No version is set for command cargo"
  end

  test "CRLF line endings are accepted", context do
    package = folder(context, "lines")
    File.cp_r!(context.package, package)
    manifest = Path.join(package, "native/tiebeam_nif/Cargo.toml")
    File.write!(manifest, manifest |> File.read!() |> String.replace("\n", "\r\n"))
    assert {output, 1} = context.compile.(package, [{"TIEBEAM_BUILD", "1"}])
    assert output =~ ~r"\S+/cargo is 1\.63\.0, and building the NIF requires Rust 1\.\d+"
  end

  test "a mirror's password is redacted", context do
    from = String.replace(context.release, "http://", "http://user:secret@")
    assert {output, 0} = context.compile.(context.package, [{"TIEBEAM_NIF_FROM", from}])
    assert output =~ "fetching the NIF from #{context.release}/"
    File.rm!(context.installed)
    refute refused(context, from <> "/elsewhere") =~ "secret"
  end

  test "a custom NIF is used unchanged", context do
    assert {"", 0} = context.compile.(context.package, [{"TIEBEAM_NIF", Path.expand(@library)}])
    assert File.read!(context.installed) == File.read!(@library)
    assert {output, 1} = context.compile.(context.package, [{"TIEBEAM_NIF", "/nowhere/nif.so"}])
    assert output =~ "failed to read the NIF /nowhere/nif.so: no such file or directory"
  end

  test "relative paths resolve from the root project", context do
    # This is how Mix compiles a dependency.
    File.write!(Path.join(context.folder, "dependency.exs"), """
    Mix.start()
    Mix.Project.in_project(:tiebeam, "package", fn _module -> Mix.Task.run("compile.tiebeam_nif") end)
    """)

    build = context.installed |> Path.split() |> Enum.drop(-5) |> Path.join()

    compile =
      &UserShell.run("elixir dependency.exs", context.folder,
        env: [{"MIX_BUILD_PATH", build}, &1]
      )

    assert {_output, 0} = compile.({"TIEBEAM_NIF_FROM", "served"})
    assert File.read!(context.installed) == File.read!(@library)
    assert {output, 1} = compile.({"TIEBEAM_NIF", "nif.so"})
    assert output =~ "failed to read the NIF #{context.folder}/nif.so: no such file"
  end

  # Asserts a one-line error, and that no loadable NIF is left behind.
  defp refused(context, from) do
    assert {output, 1} = context.compile.(context.package, [{"TIEBEAM_NIF_FROM", from}])
    lines = String.split(output, "\n", trim: true)
    assert [error] = Enum.reject(lines, &(&1 =~ ~r/^tiebeam: (fetching|.*; retrying in)/))
    assert error =~ "TIEBEAM_NIF_FROM" and error =~ "TIEBEAM_BUILD=1"
    refute File.exists?(context.installed)
    error
  end

  defp folder(context, name) do
    dir = Path.join(context.folder, name)
    File.mkdir_p!(dir)
    dir
  end
end
