defmodule Mix.Tiebeam.Templates do
  @moduledoc false
  # The files of a new service.

  @doc "Returns the paths and contents of the files."
  @spec files(atom, String.t(), String.t()) :: [{Path.t(), String.t()}]
  def files(app, name, module) do
    [
      {"native/#{name}/Cargo.toml", manifest(name)},
      {"native/#{name}/.gitignore", "/.tiebeam\n/target/\n"},
      {"native/#{name}/src/main.rs", main(Macro.camelize(name))},
      {"lib/#{Macro.underscore(module)}.ex", service(app, name, module)},
      {"test/#{Macro.underscore(module)}_test.exs", test(module)}
    ]
  end

  defp manifest(name) do
    """
    [package]
    name = "#{name}"
    version = "0.1.0"
    edition = "2024"
    publish = false

    [dependencies]
    anyhow = "1"
    serde = { version = "1", features = ["derive"] }
    tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
    tracing = "0.1"

    # `mix compile` links .tiebeam to the project's Tiebeam dependency.
    [dependencies.tiebeam_node]
    path = ".tiebeam/native/tiebeam_node"
    default-features = false
    features = ["service"]

    [workspace]
    exclude = [".tiebeam"]

    [profile.dev]
    debug = "line-tables-only"

    [profile.release]
    strip = true
    """
  end

  defp main(type) do
    """
    use std::process;

    /// The state of the service, shared by all calls.
    struct #{type};

    // Each method becomes an Elixir function. An `async fn` runs as a task, and any other method
    // runs on a thread pool, where it may block.
    #[tiebeam_node::service]
    impl #{type} {
        /// Adds two integers.
        fn add(&self, a: i64, b: i64) -> i64 {
            a + b
        }
    }

    #[tokio::main]
    async fn main() -> process::ExitCode {
        // Initialize the service in the closure. The context has its node and its cluster.
        tiebeam_node::service::run(async |_context| Ok(#{type})).await
    }
    """
  end

  defp service(app, name, module) do
    """
    defmodule #{module} do
      @moduledoc \"""
      A Rust service. Its functions are the methods in `native/#{name}/src/main.rs`.
      \"""

      use Tiebeam.RustService, otp_app: #{inspect(app)}, crate: :#{name}
    end
    """
  end

  defp test(module) do
    """
    defmodule #{module}Test do
      use ExUnit.Case, async: true

      test "add/2" do
        assert #{module}.add(2, 3) == 5
      end
    end
    """
  end
end
