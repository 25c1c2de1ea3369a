Code.require_file("native/mix/nif/compile.tiebeam_nif.exs", __DIR__)

defmodule Tiebeam.MixProject do
  use Mix.Project

  @version "0.4.0"
  # Only set for `bin/release`.
  @source System.get_env("TIEBEAM_REPOSITORY")

  def project do
    [
      app: :tiebeam,
      version: @version,
      elixir: "~> 1.14",
      description: "BEAM nodes and Rust nodes in one cluster",
      compilers: [:tiebeam_nif] ++ Mix.compilers(),
      elixirc_paths: elixirc_paths(Mix.env()),
      start_permanent: Mix.env() == :prod,
      deps: deps(Mix.env()),
      aliases: aliases(Mix.env()),
      xref: xref(),
      package: package(),
      source_url: @source,
      docs: docs(),
      test_ignore_filters: [&String.starts_with?(&1, "test/fixture/")],
      # Cover recompiles each module, which would load the NIF a second time.
      test_coverage: [ignore_modules: [Tiebeam.Native]]
    ]
  end

  def application do
    [extra_applications: applications(Mix.env())]
  end

  def cli, do: [preferred_envs: [docs: :docs]]

  # ExDoc has an environment of its own, because with any dependency every Mix task requires Hex.
  defp deps(:docs) do
    [
      {:ex_doc, "~> 0.38", only: :docs, runtime: false},
      {:makeup_rust, "~> 0.3", only: :docs, runtime: false}
    ]
  end

  defp deps(_env), do: []

  defp aliases(:docs), do: [docs: ["deps.get", "compile", &register_rust_lexer/1, "docs"]]
  defp aliases(_env), do: []

  # ExDoc takes rustdoc's attribute for a part of the language's name.
  defp register_rust_lexer(_args) do
    {:ok, _started} = Application.ensure_all_started(:makeup_rust)
    options = [options: [], names: ["rust,no_run"], extensions: []]
    apply(Makeup.Registry, :register_lexer, [Makeup.Lexers.RustLexer, options])
  end

  # The TLS tests create certificates and open their own sockets.
  defp applications(:test), do: [:crypto, :inets, :logger, :public_key, :ssl]

  # `:crypto` encrypts gossip. The optional applications provide HTTPS for the Kubernetes API, and
  # projects that use it must list them.
  defp applications(_env),
    do: [:crypto, :logger, inets: :optional, public_key: :optional, ssl: :optional]

  # Elixir 1.14 warns about calls to an undeclared package that the project happens to have.
  defp xref do
    if Version.match?(System.version(), "< 1.15.0"),
      do: [exclude: [:telemetry, Plug.Conn, Postgrex]],
      else: []
  end

  defp elixirc_paths(:test), do: ["lib", "native/mix", "test/support"]
  defp elixirc_paths(_env), do: ["lib", "native/mix"]

  # The guides are also pages of the Rust documentation (`tiebeam_node::guide`), which compiles
  # their Rust code.
  defp docs do
    groups = [
      Introduction: pages(~w(why getting_started concepts)),
      Features: pages(~w(registry discovery services distributing_work changing_children)),
      Guides:
        pages(
          ~w(rust_application porting messages testing existing_cluster phoenix phoenix_pubsub) ++
            ~w(gen_stage recipes migrating)
        ),
      Production:
        pages(
          ~w(without_voters deploying kubernetes operations networking monitoring) ++
            ~w(troubleshooting upgrading)
        ),
      "Only with Raft": pages(~w(raft mixed_cluster witness bootstrap storage recovery)),
      Reference: pages(~w(configuration command_line limits benchmarks))
    ]

    [
      main: "Tiebeam",
      source_ref: "v" <> @version,
      extras: ["README.md", "CHANGELOG.md", "LICENSE" | Enum.concat(Keyword.values(groups))],
      # The README and the guides refer to the pictures from different directories.
      assets: %{
        "docs/pictures" => "docs/pictures",
        "./docs/pictures" => "pictures",
        "docs/internals" => "docs/internals"
      },
      # The README links to the internals, which are plain files. The changelog names removed items.
      skip_undefined_reference_warnings_on: ["README.md", "CHANGELOG.md"],
      # In the guides, these are Rust types.
      skip_code_autolink_to: ~w(Atom Duration Node Process Stream String),
      groups_for_extras: groups,
      groups_for_modules: [
        Essentials: [
          Tiebeam,
          Tiebeam.DynamicSupervisor,
          Tiebeam.Group,
          Tiebeam.Plug.Health,
          Tiebeam.Registry,
          Tiebeam.RustService,
          Tiebeam.Singleton,
          Tiebeam.Test
        ],
        "Rust services": [Tiebeam.RustService.Error, Tiebeam.RustService.Handle],
        "Registry and Horde compatibility": [Tiebeam.GlobalRegistry],
        Cluster: [Tiebeam.Error, Tiebeam.Event, Tiebeam.Member],
        "Node discovery": [Cluster.Strategy.Tiebeam, ~r/^Tiebeam\.Discovery/],
        "Service discovery": [Tiebeam.Service, Tiebeam.Services],
        "Only with Raft": [
          Tiebeam.KV,
          Tiebeam.Leader,
          Tiebeam.Lock,
          Tiebeam.StateMachine,
          ~r/^Tiebeam\.Witness/
        ],
        "Distributing work": [Tiebeam.Command, Tiebeam.Placement, Tiebeam.Pool, Tiebeam.Ring],
        "Message delivery": [Tiebeam.BroadwayProducer, Tiebeam.Inbox, Tiebeam.Outbox],
        Monitoring: [Tiebeam.Metrics, Tiebeam.Plug, Tiebeam.Status, Tiebeam.Telemetry],
        Testing: [~r/^Tiebeam\.Test\./],
        Utilities: [
          Tiebeam.Capabilities,
          Tiebeam.CircuitBreaker,
          Tiebeam.Correlation,
          Tiebeam.Message,
          Tiebeam.Retry
        ]
      ]
    ]
  end

  defp pages(names), do: for(name <- names, do: "docs/#{name}.md")

  defp package do
    [
      licenses: ["Apache-2.0", "MIT"],
      links: Map.new(List.wrap(@source), &{"Source", &1}),
      # The crates are for Rust services, and for the NIF if there is no prebuilt one.
      files:
        ~w(lib mix.exs .formatter.exs README.md CHANGELOG.md LICENSE docs) ++
          ~w(Cargo.toml native/mix native/tiebeam_nif) ++
          for(
            crate <- ~w(core macros node store wire),
            part <- ~w(Cargo.toml src),
            do: "native/tiebeam_#{crate}/#{part}"
          ),
      exclude_patterns: [
        ~r"^native/tiebeam_nif/target($|/)",
        ~r"^native/tiebeam_node/src/guide/(internals|pictures)",
        ~r"^native/.*/(tests|simulation|properties)(\.rs$|/)"
      ]
    ]
  end
end
