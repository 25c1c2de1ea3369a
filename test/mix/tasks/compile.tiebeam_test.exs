defmodule Mix.Tasks.Compile.TiebeamTest do
  use ExUnit.Case, async: false

  import Support.ServiceProject

  alias Support.{ReadOnly, Scratch, UserShell}

  @moduletag :extended

  setup do
    dir = Scratch.dir()
    # The space must survive Cargo's list of sources.
    project = Path.join(dir, "my shop")
    package(Path.join(dir, "one"))
    create(project, "../one")
    %{folder: dir, project: project}
  end

  describe "recompilation" do
    test "an edit applies whichever process compiles first", %{project: project} do
      script!(project, edit_loop("."))
    end

    @tag :full
    test "an edit makes the service's tests stale, and no others", %{project: project} do
      write(project, "test/test_helper.exs", "ExUnit.start()")

      for {name, call} <- [Lab: "Lab.version()", Other: "to_string(1)"] do
        write(project, "test/#{name}_test.exs", """
        defmodule #{name}Test do
          use ExUnit.Case
          test "version", do: assert(#{call} == "1")
        end
        """)
      end

      write(project, "test/local_test.exs", """
      defmodule Local, do: use(Tiebeam.RustService, otp_app: :shop, crate: :lab)

      defmodule LocalTest do
        use ExUnit.Case
        test "start", do: start_supervised!(Local)
      end
      """)

      assert run!(project, "mix test --stale") =~ ~r/3 tests, 0 failures|Result: 3 passed/
      refute run!(project, "mix test --stale") =~ "failures"

      # Mix compares times in whole seconds.
      tested_at = System.os_time(:second)
      Support.Eventually.eventually(fn -> System.os_time(:second) > tested_at end)
      set_version(project, "2")
      assert {output, 2} = run(project, "mix test --stale")
      assert output =~ "2 tests, 1 failure"
    end

    @tag :full
    test "an edit applies from an umbrella root", %{folder: dir} do
      create(Path.join(dir, "apps/shop"), "../../one", ~s(build_path: "../../_build"))

      write(dir, "mix.exs", """
      defmodule Umbrella.MixProject do
        use Mix.Project
        def project, do: [apps_path: "apps", consolidate_protocols: false]
      end
      """)

      script!(dir, edit_loop("apps/shop"))
    end

    @tag :full
    test "an edit applies with only the Elixir compiler", context do
      script!(context.project, """
      reload = fn -> Mix.Task.rerun("compile.elixir") end
      assert Lab.version() == "1"
      File.write!("native/lab/src/version.rs", "2")
      reload.()
      assert Lab.version() == "2"

      File.write!("native/lab/src/version.rs", "missing")

      for _request <- 1..2 do
        assert {:error, [error]} = reload.()
        assert error.message =~ "native/lab/src/version.rs:1"
      end

      File.write!("native/lab/src/version.rs", "3")
      assert {:ok, []} = reload.()
      assert Lab.version() == "3"

      File.write!("native/lab/src/version.rs", "4")
      {_, 0} = System.cmd("mix", ["compile"], stderr_to_stdout: true)
      reload.()
      assert Lab.version() == "4"
      """)
    end

    @tag :full
    test "a backdated source triggers a rebuild", %{project: project} do
      script!(project, """
      assert Lab.version() == "1"
      File.write!("native/lab/src/version.rs", "2")
      File.touch!("native/lab/src/version.rs", 1_000_000_000)
      IEx.Helpers.recompile()
      assert Lab.version() == "2"
      """)
    end

    @tag :full
    test "a backdated source is noticed after a failed first build", context do
      %{folder: dir, project: project} = context
      set_version(project, "tiebeam_node::NEWER")
      assert {_output, 1} = run(project, "mix compile")

      replace(dir, "one/native/tiebeam_node/src/lib.rs", "NAME", "NEWER")
      File.touch!(Path.join(dir, "one/native/tiebeam_node/src/lib.rs"), 1_000_000_000)
      script!(project, ~s[assert Lab.version() == "one"])
    end

    for origin <- [:variable, :configuration] do
      @tag :full
      test "a backdated source is noticed with a target from a #{origin}", context do
        %{folder: dir, project: project} = context
        options = [env: select_target(dir, unquote(origin))]
        set_version(project, "tiebeam_node::NAME")
        script!(project, ~s[assert Lab.version() == "one"], options)

        replace(dir, "one/native/tiebeam_node/src/lib.rs", "one", "two")
        File.touch!(Path.join(dir, "one/native/tiebeam_node/src/lib.rs"), 1_000_000_000)
        script!(project, ~s[assert Lab.version() == "two"], options)
      end
    end

    @tag :full
    test "a dependency downgrade triggers a rebuild", %{folder: dir, project: project} do
      package(Path.join(dir, "two"))
      set_version(project, "tiebeam_node::NAME")
      script!(project, ~s[assert Lab.version() == "one"])
      replace(project, "mix.exs", "../one", "../two")
      File.rm_rf!(Path.join(project, "_build"))
      script!(project, ~s[assert Lab.version() == "two"])
    end
  end

  @tag :full
  test "a changed data file rebuilds only the crate that includes it", %{project: project} do
    set_version(project, ~s[include_str!("../../../data.txt")])
    write(project, "data.txt", "first")
    run!(project, "mix compile")

    write(project, "native/lab/build.rs", """
    fn main() { std::fs::write("../../data.txt", "saved during the build").unwrap() }
    """)

    File.touch!(Path.join(project, "native/lab/build.rs"), System.os_time(:second) + 1)
    refute script!(project, ~s[assert Lab.version() == "saved during the build"]) =~ "Rebuilding"

    File.rm!(Path.join(project, "native/lab/build.rs"))
    write(project, "data.txt", "older")
    File.touch!(Path.join(project, "data.txt"), 1_000_000_000)
    refute script!(project, ~s[assert Lab.version() == "older"]) =~ "tiebeam_node"
  end

  @tag :full
  test "a test build affects no service or release", %{project: project} do
    set_version(project, ~s[cfg!(feature = "test")])
    prod = [env: [{"MIX_ENV", "prod"}]]

    script!(project, """
    assert Lab.version() == "false"

    for env <- ~w(prod test),
        do: {_, 0} = System.cmd("mix", ["compile"], env: [{"MIX_ENV", env}], stderr_to_stdout: true)

    :ok = Tiebeam.RustService.restart(Lab)
    assert Lab.version() == "false"
    """)

    assert released_version(project, "--no-compile", prod) == "false"
    assert released_version(project, "", env: [{"MIX_ENV", "test"}]) == "true"
  end

  @tag :full
  test "errors and warnings are diagnostics with file and line", %{project: project} do
    script!(project, ~S"""
    compile = &Mix.Task.rerun("compile.tiebeam", &1)
    file = Path.expand("native/lab/src/version.rs")
    assert {:noop, []} = compile.(["--warnings-as-errors"])

    File.write!(file, "{\n  let unused = 1;\n  2 }")
    assert {:ok, [%{severity: :warning, file: ^file, position: {2, 7}} = warning]} = compile.([])
    assert {:error, [^warning]} = compile.(["--warnings-as-errors"])
    assert Mix.Tasks.Compile.Tiebeam.diagnostics() == [warning]
    assert [manifest] = Mix.Tasks.Compile.Tiebeam.manifests()
    assert File.regular?(manifest) and manifest in Mix.Tasks.Compile.manifests()

    File.write!(file, "{\n\n  assert_eq!(1, \"\"); 2 }")
    assert {:error, [%{severity: :error, file: ^file, position: {3, _}}]} = compile.([])

    manifest = Path.expand("native/lab/Cargo.toml")
    File.write!(manifest, "[package]\nname =\n")
    assert {:error, [%{file: ^manifest, position: {2, _}}]} = compile.([])
    """)
  end

  @tag :full
  test "a current build needs no Cargo, even in a copy", %{folder: dir, project: project} do
    run!(project, "mix compile")
    File.rm_rf!(Path.join(project, "_build/cargo"))
    copy = Path.join(dir, "copy")
    File.cp_r!(project, copy)
    UserShell.program(Path.join(dir, "bin"), "cargo", "echo no toolchain; exit 1")

    script!(
      copy,
      """
      assert Lab.version() == "1"
      System.put_env("PATH", "/nonexistent")

      for file <- ~w(native/lab/src/version.rs native/lab/Cargo.toml native/lab/Cargo.lock
                     ../one/native/tiebeam_node/src/lib.rs) do
        assert {:noop, []} = Mix.Task.rerun("compile.tiebeam")
        source = File.read!(file)
        File.write!(file, source <> " ")
        assert {:error, [error]} = Mix.Task.rerun("compile.tiebeam")
        assert error.message =~ "cargo is not in PATH"
        File.write!(file, source)
      end
      """,
      programs: Path.join(dir, "bin")
    )
  end

  @tag full: true, skip: ReadOnly.skip()
  test "a compiled project runs tasks without writing, until a source changes", context do
    %{project: project} = context
    command = "mix run -e Lab.start_link();5=Lab.add(2,3)"
    task = fn path -> ReadOnly.run([path], command, &run(project, &1)) end
    replace(project, "mix.exs", ~r/\[lab: .*/, "[:lab],")

    # `priv` then has the build of an environment that this one would replace.
    run!(project, "mix compile")
    run!(project, "mix release", env: [{"MIX_ENV", "test"}])

    for path <- ~w(. _build/cargo _build/dev),
        do: assert({_output, 0} = task.(Path.join(project, path)))

    set_version(project, "2")
    assert {_output, 1} = task.(project)
  end

  @tag full: true, skip: ReadOnly.skip()
  test "a read-only home of Cargo keeps a current build only if Cargo cannot write", context do
    %{folder: dir, project: project} = context
    home = Path.join(dir, "home")
    File.mkdir!(home)
    set_version(project, ~s[env!("REV")])

    for revision <- ~w(first-revision second-revision) do
      options = [env: [{"CARGO_HOME", home}, {"REV", revision}]]
      ReadOnly.run([home], "mix compile", &run!(project, &1, options))
      assert File.read!(Path.join(project, "priv/native/lab")) =~ revision
    end

    denied = [programs: ReadOnly.denied_cargo(Path.join(dir, "bin"))]
    assert run!(project, "mix compile", denied) =~ "keeping the last build"
    set_version(project, "2")
    assert {output, 1} = run(project, "mix compile", denied)
    assert output =~ "Read-only file system"
  end

  @tag full: true, skip: :os.type() != {:unix, :linux}
  test "a moved release has its shared libraries, built or prebuilt", %{project: project} do
    write(project, "native/lab/model.c", "int model(void) { return 7; }")
    set_version(project, ~s[{ unsafe extern "C" { safe fn model() -> i32; } model() }])

    write(project, "native/lab/build.rs", ~S"""
    fn main() {
        let out = std::env::var("OUT_DIR").unwrap();
        let arguments = ["-shared", "-fPIC", "model.c", "-o", &format!("{out}/libmodel.so")];
        assert!(std::process::Command::new("cc").args(arguments).status().unwrap().success());
        println!("cargo:rustc-link-search=native={out}\ncargo:rustc-link-lib=model");
    }
    """)

    script!(project, """
    assert Lab.version() == "7"
    File.write!("native/lab/model.c", "int model(void) { return 8; }")
    IEx.Helpers.recompile()
    assert Lab.version() == "8"
    """)

    assert released_version(project) == "8"

    for directory <- ~w(priv/bin vendor),
        do: File.cp_r!(Path.join(project, "priv/native"), Path.join(project, directory))

    replace(project, "mix.exs", ~r/tiebeam_services: .*/, "")

    for path <- [~s("priv/bin/lab"), ~s[Path.expand("priv/bin/lab")], ~s("vendor/lab")] do
      replace(project, "lib/lab.ex", ~r/crate: .*/, "crate: :lab, executable: #{path}")
      assert released_version(project) == "8"
    end

    refute File.exists?(Path.join(project, "priv/native/lab"))
    File.rm!(Path.join(project, "vendor/libmodel.so"))
    assert {output, 1} = run(project, "mix compile")
    assert output =~ ~r/a shared library failed to load.*libmodel/s
  end

  for {root, members} <- [{".", ~s("native/*")}, {".", ~s("native/lab")}, {"native", ~s("lab")}] do
    @tag :full
    test "generated crates join a workspace in #{root} with #{members}", %{project: project} do
      package(Path.join(project, "deps/tiebeam"))
      create(project, "deps/tiebeam")
      replace(project, "native/lab/Cargo.toml", "[workspace]", "")

      write(
        project,
        "#{unquote(root)}/Cargo.toml",
        "[workspace]\nmembers = [#{unquote(members)}]"
      )

      for name <- ~w(billing search), do: run!(project, "mix tiebeam.gen.service #{name}")

      metadata = run!("#{project}/native/search", "cargo metadata --no-deps --format-version 1")
      {:ok, metadata} = Tiebeam.Discovery.JSON.decode(hd(Regex.run(~r/^\{.*/m, metadata)))
      assert Enum.sort(Enum.map(metadata["packages"], & &1["name"])) == ~w(billing lab search)
    end
  end

  defp edit_loop(app) do
    """
    assert Lab.version() == "1"
    os_pid = Tiebeam.RustService.os_pid(Lab)
    compiled = Lab.module_info(:md5)
    IEx.Helpers.recompile()
    assert Tiebeam.RustService.os_pid(Lab) == os_pid

    File.write!("#{app}/native/lab/src/version.rs", "2")
    assert IEx.Helpers.recompile() == :ok
    assert Lab.version() == "2"
    # `mix test --stale` relies on this.
    assert Lab.module_info(:md5) != compiled

    File.write!("#{app}/native/lab/src/version.rs", "3")
    {_, 0} = System.cmd("mix", ["compile"], stderr_to_stdout: true)
    assert IEx.Helpers.recompile() == :ok
    assert Lab.version() == "3"
    """
  end

  # Runs a release in another directory, while the project is out of reach.
  defp released_version(project, flags \\ "", options \\ []) do
    release = Scratch.path()
    run!(project, "mix release --path release #{flags}", options)
    File.rename!(Path.join(project, "release"), release)
    File.rename!(project, project <> ".hidden")
    script = "Application.ensure_all_started(:shop);IO.write(Lab.version())"
    version = run!(release, "#{release}/bin/shop eval #{script}")
    File.rename!(project <> ".hidden", project)
    version
  end
end
