//! The manual, for both languages.
//!
//! | page | topic |
//! |---|---|
//! | [`why`] | what Tiebeam is for, and when to use something else |
//! | [`getting_started`] | a Phoenix page updated from Rust, then both in one cluster |
//! | [`concepts`] | nodes, members, voters, sessions, tokens and partitions |
//! | [`services`] | a Rust service in a mix project, from the generator to a release |
//! | [`api`] | one example of each feature, in both languages |
//! | [`choosing`] | which feature to use for which task |
//! | [`consistency`] | each call's guarantees, also during a network partition |
//! | [`messages`] | how Elixir terms map to Rust types |
//! | [`existing_cluster`] | adding a Rust node to a running BEAM cluster |
//! | [`phoenix`] | Rust nodes in `Phoenix.PubSub` |
//! | [`gen_stage`] | Rust producers and consumers for GenStage and Broadway |
//! | [`jobs`] | scheduled jobs that run on one node |
//! | [`programs`] | external programs under a singleton |
//! | [`migrating`] | moving from `Registry`, `:global`, syn, Horde and libcluster |
//! | [`deploying`] | one supervision tree for tests, development and releases |
//! | [`configuration`] | options, flags, variables, defaults and cargo features |
//! | [`operations`] | bootstrap, shutdown, rolling restarts and quorum recovery |
//! | [`networking`] | ports, epmd, cookies and TLS |
//! | [`storage`] | the data directory and backups |
//! | [`monitoring`] | health checks, metrics, logs and the status page |
//! | [`limits`] | maximum sizes and counts |
//! | [`access`] | access control and the threat model |
//! | [`command_line`] | the `tiebeam` CLI |
//! | [`troubleshooting`] | errors and remedies, by symptom |
//! | [`upgrading`] | moving to a new version of Tiebeam |
//! | [`architecture`] | the crates, a reading path and the invariants |
//! | [`design`] | design decisions and their rationale |
//! | [`protocol`] | undocumented OTP behaviour |
//! | [`benchmarks`] | performance compared with other systems |

// The pages link to each other by file name, which works in a repository and in ExDoc. The first
// definition of a link wins, so these definitions redirect the links to the modules.
macro_rules! guide {
    ($name:ident, $text:literal) => {
        #[doc = "[why]: crate::guide::why"]
        #[doc = "[getting_started]: crate::guide::getting_started"]
        #[doc = "[concepts]: crate::guide::concepts"]
        #[doc = "[services]: crate::guide::services"]
        #[doc = "[api]: crate::guide::api"]
        #[doc = "[choosing]: crate::guide::choosing"]
        #[doc = "[consistency]: crate::guide::consistency"]
        #[doc = "[messages]: crate::guide::messages"]
        #[doc = "[existing_cluster]: crate::guide::existing_cluster"]
        #[doc = "[phoenix]: crate::guide::phoenix"]
        #[doc = "[gen_stage]: crate::guide::gen_stage"]
        #[doc = "[jobs]: crate::guide::jobs"]
        #[doc = "[programs]: crate::guide::programs"]
        #[doc = "[migrating]: crate::guide::migrating"]
        #[doc = "[deploying]: crate::guide::deploying"]
        #[doc = "[configuration]: crate::guide::configuration"]
        #[doc = "[operations]: crate::guide::operations"]
        #[doc = "[networking]: crate::guide::networking"]
        #[doc = "[storage]: crate::guide::storage"]
        #[doc = "[monitoring]: crate::guide::monitoring"]
        #[doc = "[limits]: crate::guide::limits"]
        #[doc = "[access]: crate::guide::access"]
        #[doc = "[command_line]: crate::guide::command_line"]
        #[doc = "[troubleshooting]: crate::guide::troubleshooting"]
        #[doc = "[upgrading]: crate::guide::upgrading"]
        #[doc = "[architecture]: crate::guide::architecture"]
        #[doc = "[design]: crate::guide::design"]
        #[doc = "[protocol]: crate::guide::protocol"]
        #[doc = "[benchmarks]: crate::guide::benchmarks"]
        #[doc = ""]
        // Only rustdoc reads the page, so editing it does not rebuild the crate.
        #[cfg_attr(any(doc, doctest), doc = include_str!($text))]
        pub mod $name {}
    };
}

guide!(why, "guide/why.md");
guide!(getting_started, "guide/getting_started.md");
guide!(concepts, "guide/concepts.md");
guide!(services, "guide/services.md");
guide!(api, "guide/api.md");
guide!(choosing, "guide/choosing.md");
guide!(consistency, "guide/consistency.md");
guide!(messages, "guide/messages.md");
guide!(existing_cluster, "guide/existing_cluster.md");
guide!(phoenix, "guide/phoenix.md");
guide!(gen_stage, "guide/gen_stage.md");
guide!(jobs, "guide/jobs.md");
guide!(programs, "guide/programs.md");
guide!(migrating, "guide/migrating.md");
guide!(deploying, "guide/deploying.md");
guide!(configuration, "guide/configuration.md");
guide!(operations, "guide/operations.md");
guide!(networking, "guide/networking.md");
guide!(storage, "guide/storage.md");
guide!(monitoring, "guide/monitoring.md");
guide!(limits, "guide/limits.md");
guide!(access, "guide/access.md");
guide!(command_line, "guide/command_line.md");
guide!(troubleshooting, "guide/troubleshooting.md");
guide!(upgrading, "guide/upgrading.md");
guide!(architecture, "guide/architecture.md");
guide!(design, "guide/design.md");
guide!(protocol, "guide/protocol.md");
guide!(benchmarks, "guide/benchmarks.md");
