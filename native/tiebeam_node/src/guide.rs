//! Guides for both languages: how to begin, what each call promises, how to operate a cluster.
//!
//! | | |
//! |---|---|
//! | [`getting_started`] | a Phoenix page that a Rust program updates, then both in one cluster |
//! | [`services`] | a Rust service in a mix project, from the generator to a release |
//! | [`api`] | one example of each part, in both languages |
//! | [`messages`] | what Elixir sends and Rust reads, and back |
//! | [`existing_cluster`] | a Rust node in a cluster of BEAM nodes that is there already, with the package or without |
//! | [`choosing`] | which part is for what |
//! | [`consistency`] | what each call promises, and what it does while the network is split |
//! | [`deploying`] | one Elixir supervision tree for `mix test`, development and `mix release` |
//! | [`operations`] | ports, cookies, TLS, restarts, sizes, lost majorities, metrics |
//! | [`access`] | who may do what: nodes with the cookie, strangers, other users of a host |
//! | [`command_line`] | the program `tiebeam`: exit codes, JSON, variables, a unit for systemd |
//! | [`programs`] | programs of the operating system that run where a singleton is active: an address, SQLite with Litestream, systemd |
//! | [`jobs`] | jobs at a time of day or each minute, on one node of the cluster, also during a deploy |
//! | [`migrating`] | from `Registry`, `:global`, syn, Horde, libcluster and distribute, call by call |
//! | [`phoenix`] | a Rust node in `Phoenix.PubSub`: prices for a LiveView, events for channels |
//! | [`gen_stage`] | events between Rust programs and GenStage or Broadway, at the pace of the slower side |
//! | [`architecture`] | the map of the crates, a reading path, and what must stay true |
//! | [`design`] | why things are as they are |
//! | [`protocol`] | what OTP does that its manual does not say |
//! | [`benchmarks`] | figures beside other systems |

// The texts link to one another by file name, for whoever reads them as files or in the Elixir documentation. Of two
// definitions of a link the first one counts: here, the modules.
macro_rules! guide {
    ($name:ident, $text:literal) => {
        #[doc = "[getting_started]: crate::guide::getting_started"]
        #[doc = "[services]: crate::guide::services"]
        #[doc = "[api]: crate::guide::api"]
        #[doc = "[messages]: crate::guide::messages"]
        #[doc = "[existing_cluster]: crate::guide::existing_cluster"]
        #[doc = "[choosing]: crate::guide::choosing"]
        #[doc = "[consistency]: crate::guide::consistency"]
        #[doc = "[deploying]: crate::guide::deploying"]
        #[doc = "[operations]: crate::guide::operations"]
        #[doc = "[access]: crate::guide::access"]
        #[doc = "[command_line]: crate::guide::command_line"]
        #[doc = "[programs]: crate::guide::programs"]
        #[doc = "[jobs]: crate::guide::jobs"]
        #[doc = "[migrating]: crate::guide::migrating"]
        #[doc = "[phoenix]: crate::guide::phoenix"]
        #[doc = "[gen_stage]: crate::guide::gen_stage"]
        #[doc = "[architecture]: crate::guide::architecture"]
        #[doc = "[design]: crate::guide::design"]
        #[doc = "[protocol]: crate::guide::protocol"]
        #[doc = "[benchmarks]: crate::guide::benchmarks"]
        #[doc = ""]
        // Only rustdoc reads the text, so that a change of a guide does not rebuild the crate.
        #[cfg_attr(any(doc, doctest), doc = include_str!($text))]
        pub mod $name {}
    };
}

guide!(getting_started, "guide/getting_started.md");
guide!(services, "guide/services.md");
guide!(api, "guide/api.md");
guide!(messages, "guide/messages.md");
guide!(existing_cluster, "guide/existing_cluster.md");
guide!(choosing, "guide/choosing.md");
guide!(consistency, "guide/consistency.md");
guide!(deploying, "guide/deploying.md");
guide!(operations, "guide/operations.md");
guide!(access, "guide/access.md");
guide!(command_line, "guide/command_line.md");
guide!(programs, "guide/programs.md");
guide!(jobs, "guide/jobs.md");
guide!(phoenix, "guide/phoenix.md");
guide!(gen_stage, "guide/gen_stage.md");
guide!(migrating, "guide/migrating.md");
guide!(architecture, "guide/architecture.md");
guide!(design, "guide/design.md");
guide!(protocol, "guide/protocol.md");
guide!(benchmarks, "guide/benchmarks.md");
