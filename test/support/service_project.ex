defmodule Support.ServiceProject do
  @moduledoc """
  Mix projects that build in a second. Their Tiebeam dependency is this VM's compiled code with a
  one-line `tiebeam_node`. Their services record a version, and then execute `test_service`.
  """

  alias Support.{RustService, UserShell}

  @doc "Creates a Tiebeam package whose constant `tiebeam_node::NAME` is its directory's name."
  def package(directory) do
    write(directory, "Cargo.toml", """
    [workspace]
    members = ["native/*"]
    package.version = "0.1.0"
    """)

    write(directory, "native/tiebeam_node/Cargo.toml", """
    [package]
    name = "tiebeam_node"
    version.workspace = true
    edition = "2024"
    [features]
    service = []
    """)

    write(directory, "native/tiebeam_node/src/lib.rs", """
    pub const NAME: &str = "#{Path.basename(directory)}";
    fn unused() {}
    """)

    for name <- ~w(ebin priv),
        do: File.ln_s!(Application.app_dir(:tiebeam, name), Path.join(directory, name))
  end

  @doc "Creates the application `:shop` with the service `Lab`. `config` is added to `project/0`."
  def create(project, package, config \\ "") do
    File.mkdir_p!(Path.join(project, "priv"))

    write(project, "mix.exs", """
    defmodule Shop.MixProject do
      use Mix.Project

      def project do
        [
          app: :shop,
          version: "0.1.0",
          compilers: [:tiebeam] ++ Mix.compilers(),
          tiebeam_services: [lab: [cargo_args: ["--features", "\#{Mix.env()}"]]],
          consolidate_protocols: false,
          releases: [shop: [include_erts: false, strip_beams: false]],
          deps: [{:tiebeam, path: #{inspect(package)}, compile: "true"}],
          #{config}
        ]
      end

      def application, do: [extra_applications: [:iex]]
    end
    """)

    write(project, "lib/lab.ex", """
    defmodule Lab do
      use Tiebeam.RustService, otp_app: :shop, crate: :lab

      def version do
        unless Process.whereis(Lab), do: {:ok, _} = start_link()
        File.read!("version.\#{Tiebeam.RustService.os_pid(Lab)}")
      end
    end
    """)

    write(project, "native/lab/Cargo.toml", """
    [package]
    name = "lab"
    edition = "2024"
    [features]
    dev = []
    test = []
    prod = []
    [dependencies]
    tiebeam_node = { path = "../../#{package}/native/tiebeam_node" }
    [workspace]
    """)

    write(project, "native/lab/src/main.rs", """
    use std::os::unix::process::CommandExt;
    use std::{env, fs, process};

    fn main() {
        let version = include!("version.rs");
        if env::args().len() == 1 {
            // This fails in a read-only project, and so does `version/0`.
            let _ = fs::write(format!("version.{}", process::id()), version.to_string());
        }
        let mut service = process::Command::new(#{inspect(RustService.executable())});
        panic!("{}", service.args(env::args().skip(1)).exec());
    }
    """)

    set_version(project, "1")
  end

  @doc "Creates a library like `create/3`, whose manifest expects Tiebeam in its own `deps`."
  def library(project, app, package) do
    create(project, package)
    module = Macro.camelize("#{app}")
    replace(project, "mix.exs", ~r/Shop(?=\.)/, module)
    replace(project, "mix.exs", ":shop", ":#{app}")
    replace(project, "mix.exs", ~r/\[lab: .*/, ~s([lab: [profile: "dev"]],))
    replace(project, "lib/lab.ex", "Lab", module)
    replace(project, "lib/lab.ex", ":shop", ":#{app}")
    replace(project, "native/lab/Cargo.toml", package, "deps/tiebeam")
    write(project, "priv/data.txt", "data")
  end

  @doc "Sets the Rust expression whose value `Lab.version/0` returns."
  def set_version(project, code), do: write(project, "native/lab/src/version.rs", code)

  @doc "Gives Cargo this machine's target in and below a directory. Returns the variables for it."
  def select_target(_directory, :none), do: []
  def select_target(_directory, :variable), do: [{"CARGO_BUILD_TARGET", host()}]

  def select_target(directory, :configuration) do
    write(directory, ".cargo/config.toml", ~s([build]\ntarget = "#{host()}"\n))
    []
  end

  defp host, do: Mix.Tiebeam.Target.system().target

  @doc "Runs a script with ExUnit's assertions in the project."
  def script!(project, code, options \\ []) do
    write(project, "script.exs", """
    Code.prepend_path(#{inspect(Application.app_dir(:ex_unit, "ebin"))})
    Code.eval_string(#{inspect("import ExUnit.Assertions\n" <> code, printable_limit: :infinity)})
    """)

    run!(project, "mix run script.exs", options)
  end

  def run(project, command, options \\ []), do: UserShell.run(command, project, isolate(options))

  def run!(project, command, options \\ []),
    do: UserShell.run!(command, project, isolate(options))

  def write(project, path, content) do
    path = Path.join(project, path)
    File.mkdir_p!(Path.dirname(path))
    File.write!(path, content)
  end

  def replace(project, path, from, to),
    do: write(project, path, String.replace(File.read!(Path.join(project, path)), from, to))

  defp isolate(options),
    do: Keyword.put(options, :env, [{"CARGO_TARGET_DIR", nil} | options[:env] || []])
end
