# What `mix compile` reuses of a service's earlier builds, whatever Cargo's settings.
defmodule Mix.Tasks.ServiceCacheTest do
  use ExUnit.Case

  import Support.ServiceProject

  alias Support.{CargoSettings, Scratch}

  @moduletag :extended
  @moduletag timeout: 300_000

  @installed "_build/dev/lib/shop/tiebeam_services/lab"

  # The service prints a text from each source. Its build script creates two libraries: one that
  # the executable names, and a plugin where it expects the executable to be.
  setup do
    dir = Scratch.dir()
    project = Path.join(dir, "shop")
    package(Path.join(dir, "one"))
    create(project, "../one")
    File.rm!(Path.join(project, "lib/lab.ex"))

    write(project, "native/lab/src/main.rs", """
    fn main() { print!("libmodel.so {} {}", include!("version.rs"), tiebeam_node::NAME) }
    """)

    write(project, "native/lab/build.rs", ~S"""
    fn main() {
        let out = std::env::var("OUT_DIR").unwrap();
        std::fs::copy("model.txt", format!("{out}/libmodel.so")).unwrap();
        std::fs::copy("model.txt", format!("{out}/../../../libplugin.so")).unwrap();
        println!("cargo::rustc-link-search=native={out}\ncargo::rerun-if-changed=model.txt");
    }
    """)

    for source <- [:service, :dependency, :library], do: unpack(project, source, 1)
    %{dir: dir, project: project}
  end

  for setting <- CargoSettings.names() do
    @tag full: setting != :build_dir_variable
    test "each backdated source is noticed (#{setting})", %{dir: dir, project: project} do
      roll_back(project, CargoSettings.put(unquote(setting), dir))
    end
  end

  for way <- CargoSettings.compilers() do
    @tag full: true, skip: CargoSettings.skip(way)
    test "wrappers and flags apply as with Cargo (#{way})", %{dir: dir, project: project} do
      {env, names} = CargoSettings.compiler(unquote(way), dir)
      replace(project, "native/lab/src/main.rs", ~r/\z/, CargoSettings.require_cfg(names))
      roll_back(project, env)
    end
  end

  for arguments <- [
        ~w(--target-dir out),
        ~w(--target-dir=../../../out --target host-tuple -vv),
        ~w(--config build.build-dir="../../../cache" --color always --offline)
      ] do
    @tag :full
    test "each backdated source is noticed (#{Enum.join(arguments, " ")})", %{project: project} do
      replace(
        project,
        "mix.exs",
        ~r/cargo_args: .*?\]/,
        "cargo_args: #{inspect(unquote(arguments))}"
      )

      roll_back(project, [])
    end
  end

  @tag :full
  test "a build fails if its outdated artifacts stay", %{dir: dir, project: project} do
    assert build(project, []) == [1, 1, 1]
    unpack(project, :dependency, 2)

    for {programs, message} <- CargoSettings.broken_cleans(dir) do
      assert {output, 1} = run(project, "mix compile", programs: programs)
      assert output =~ message
    end

    assert build(project, []) == [1, 2, 1]
  end

  @tag :full
  test "the artifacts of a build without Mix are not trusted", %{dir: dir, project: project} do
    env = [{"CARGO_TARGET_DIR", Path.join(dir, "target")}]

    for version <- [2, 3] do
      write(dir, "one/native/tiebeam_node/src/lib.rs", "pub const NAME: u8 = #{version};")
      run!(Path.join(project, "native/lab"), "cargo build", env: env)
      unpack(project, :dependency, 1)
      assert build(project, env) == [1, 1, 1]
    end
  end

  @tag :full
  test "a restored cache that is newer than an edit is not trusted", %{project: project} do
    build(project, [])
    now = System.os_time(:second)
    set_version(project, "2")
    File.touch!(Path.join(project, "native/lab/src/version.rs"), now + 60)
    cache = Path.wildcard("#{project}/_build/cargo/**", match_dot: true)
    Enum.each(cache, &File.touch!(&1, now + 120))
    assert build(project, []) == [2, 1, 1]
  end

  @tag :full
  test "a backdated file that joins a watched directory is noticed", %{project: project} do
    replace(project, "native/lab/build.rs", "changed=model.txt", "changed=models")
    replace(project, "native/lab/build.rs", ~s["model.txt"], "&latest")

    replace(project, "native/lab/build.rs", "let out", """
    let latest = std::fs::read_dir("models").unwrap().map(|file| file.unwrap().path()).max().unwrap();
    let out\
    """)

    for version <- [1, 2] do
      write(project, "native/lab/models/#{version}", "#{version}")

      for path <- ["models/#{version}", "models"],
          do: File.touch!("#{project}/native/lab/#{path}", 1_000_000_000)

      assert build(project, []) == [1, 1, version]
    end
  end

  defp roll_back(project, env) do
    assert build(project, env) == [1, 1, 1]
    unpack(project, :library, 2)
    assert build(project, env) == [1, 1, 2]
    unpack(project, :dependency, 2)
    assert build(project, env) == [1, 2, 2]

    File.rm_rf!(Path.join(project, "_build"))
    unpack(project, :service, 2)
    assert build(project, env) == [2, 2, 2]
    refute run!(project, "mix compile", env: env) =~ ~r/Compiling|Rebuilding/
  end

  # Returns the versions of the service, its dependency and its libraries.
  defp build(project, env) do
    run!(project, "mix compile", env: env)
    directory = Path.join(project, @installed)
    ["libmodel.so" | versions] = String.split(run!(project, "#{directory}/lab"))
    library = File.read!("#{directory}/libmodel.so")
    assert File.read!("#{directory}/libplugin.so") == library
    Enum.map(versions ++ [library], &String.to_integer/1)
  end

  # Writes a source with an old modification time, as tar would.
  defp unpack(project, source, version) do
    {path, text} =
      case source do
        :service ->
          {"native/lab/src/version.rs", "#{version}"}

        :library ->
          {"native/lab/model.txt", "#{version}"}

        :dependency ->
          {"../one/native/tiebeam_node/src/lib.rs", "pub const NAME: u8 = #{version};"}
      end

    write(project, path, text)
    File.touch!(Path.join(project, path), 1_000_000_000)
  end
end
