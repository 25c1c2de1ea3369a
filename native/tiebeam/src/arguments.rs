//! Command-line arguments.

mod dashes;
#[cfg(feature = "networking")]
mod discover;
mod environment;
mod network;
#[cfg(test)]
mod tests;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use tiebeam_node::Cookie;
use tiebeam_node::application::cli::trim_path;

use crate::failure::Failure;
use crate::log;
pub(crate) use network::NetworkArguments;

#[derive(Debug, Parser)]
#[command(
    name = "tiebeam",
    version,
    about = "BEAM nodes and Rust nodes in one cluster.",
    after_help = EXIT_CODES,
    max_term_width = 100
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Format of the log output on stderr.
    #[arg(long, value_name = "FORMAT", value_enum, global = true, default_value_t = log::Format::Text)]
    pub(crate) log_format: log::Format,
}

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  failure or negative result, such as a missing key or no leader
  2  invalid argument, environment variable or referenced file; nothing was done";

impl Arguments {
    /// Parses the command line, falling back to environment variables. Exits on invalid arguments,
    /// or after printing help.
    pub(crate) fn read() -> Self {
        let command = Self::command();
        let line = dashes::Line::new(&command, std::env::args_os());
        let mut command = environment::bind(command, &line.words);
        let read = command
            .try_get_matches_from_mut(&line.words)
            .and_then(|matches| Self::from_arg_matches(&matches));
        read.unwrap_or_else(|error| correct_tip(line.explain(error)).format(&mut command).exit())
    }
}

/// For `--cluster`, `clap` would suggest `--no-cluster`, which means the opposite.
fn correct_tip(mut error: clap::Error) -> clap::Error {
    let text = |text: &str| ContextValue::String(text.to_owned());
    if error.get(ContextKind::InvalidArg) == Some(&text("--cluster"))
        && error.get(ContextKind::SuggestedArg) == Some(&text("--no-cluster"))
    {
        error.insert(ContextKind::SuggestedArg, text("--cluster-id"));
        error.insert(ContextKind::Usage, ContextValue::None);
    }
    error
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node until SIGINT or SIGTERM, then leave the cluster gracefully.
    ///
    /// Prints `ready N@H port=P pid=OS_PID` and notifies systemd once the node accepts connections.
    /// Logs go to stderr, filtered by RUST_LOG (default: warn).
    Node(Box<NodeArguments>),
    /// Ping a node and print the round-trip time.
    Ping(PingArguments),
    /// Call a function on a BEAM or Rust node, with terms in Erlang syntax.
    Rpc(RpcArguments),
    /// Show one member's problems and their remedies, as its status page does.
    ///
    /// Exits with 1 if the member fails /health. With --json, prints the object of /status.
    Status(MembersArguments),
    /// List the singletons with their nodes, and those that keep failing, as seen by one member.
    Singletons(MembersArguments),
    /// List the running and failing children of dynamic supervisors, as seen by one member.
    Children(MembersArguments),
    /// List the cluster members, as seen by one member.
    Members(MembersArguments),
    /// List the registered names, as seen by one member.
    Names(RegistryArguments),
    /// List the process groups and their processes, as seen by one member.
    Groups(RegistryArguments),
    /// Show the Raft leader, as seen by one member. Fails if no leader is known.
    Leader(MembersArguments),
    /// Read and write the replicated key-value store, through any member.
    ///
    /// Exits with 0 only if the cluster acknowledged the request. Values are strings, or terms in
    /// Erlang syntax with --term. A string replaces a value of another type only with --string.
    Kv(KvArguments),
    /// List the held locks and their holders, as seen by one member.
    Locks(MembersArguments),
    /// Transfer leadership to another voter, or a singleton to a standby, through any member.
    ///
    /// Exits with 0 once another node is the leader, or the singleton has stopped on its node.
    Stepdown(StepDownArguments),
    /// List or change the voters and learners, through any member.
    ///
    /// With --expect, the Raft group manages its voters automatically.
    Voters(VotersArguments),
    /// List the rings and supervisors with each node's number of partitions, as seen by one member.
    Rings(MembersArguments),
    /// List the pools and their nodes, as seen by one member.
    Pools(MembersArguments),
    /// Move a ring partition or a pool replica to a node, and pin it there.
    Move(MoveArguments),
    /// Rebalance a ring or a pool immediately.
    Rebalance(RebalanceArguments),
    /// Stop assigning partitions and replicas to a node. It keeps its current ones.
    Cordon(NodeOrderArguments),
    /// Resume assigning partitions and replicas to a node, after a cordon or a drain.
    Uncordon(NodeOrderArguments),
    /// Gracefully move all partitions and workers off a node, and assign it no more.
    ///
    /// Waits for the drain to complete, so set a long enough --timeout. Singletons stay, and are
    /// listed.
    Drain(NodeOrderArguments),
    /// Set a node's relative weight in rings and pools.
    Weight(WeightArguments),
    /// Set or remove a node's labels in rings and pools.
    Label(LabelArguments),
    /// Delete the stored state with which a child or a ring partition fails to start.
    ///
    /// The work then starts without a state. Work that runs is never affected.
    Discard(DiscardArguments),
    /// Remove the command at which a state machine has halted, and the rest of its batch.
    ///
    /// The machine's error has the arguments. Use this only if no release has ever applied the
    /// command. Refuses if a running replica has.
    Withdraw(WithdrawArguments),
    /// Watch membership, events and one member's traffic.
    ///
    /// Shows a live view in a terminal. Otherwise prints one line per member, then one per event.
    /// Exits on SIGINT or SIGTERM, or with an error if the member stops.
    Watch(WatchArguments),
    /// Run a short demo cluster of Rust nodes and an Elixir node on this machine.
    ///
    /// Checks every result, and exits with an error if one is wrong. Uses only Rust nodes if Elixir
    /// is not installed.
    Demo(DemoArguments),
    /// Print a shell completion script.
    ///
    /// For bash: tiebeam completions bash > /usr/share/bash-completion/completions/tiebeam
    Completions(CompletionsArguments),
}

#[derive(Debug, Args)]
pub(crate) struct NodeArguments {
    /// Full node name, with the host by which other nodes reach it.
    #[arg(long, value_name = "NAME@HOST")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) cookie: CookieArguments,
    // Also collects the values of all options below, for `tiebeam_node` to interpret.
    #[command(flatten)]
    pub(crate) network: NetworkArguments,
    /// Port to listen on. Defaults to --common-port, or else a free port.
    #[arg(long)]
    port: Option<u16>,
    /// Address to listen on; `::` means all IPv6 and IPv4 interfaces. The default depends on the
    /// host in --name: the host itself for a loopback address, `::` for an IPv6 address, and
    /// otherwise all IPv4 interfaces.
    #[arg(long, value_name = "IP", value_parser = NonEmptyStringValueParser::new())]
    listen: Option<String>,
    /// Seed nodes to join the cluster through and stay connected to. The node's own name is
    /// skipped, so all hosts can share one list.
    #[arg(long, value_name = "NAME@HOST,...")]
    join: Vec<String>,
    #[cfg(feature = "networking")]
    #[arg(long, value_name = "SPEC,...", help = "Discover nodes and connect to them; see --help for the syntax", long_help = discover::HELP)]
    pub(crate) discover: Vec<discover::Specs>,
    /// Run as a hidden node: not listed in nodes(), and not part of the mesh.
    #[arg(long)]
    hidden: bool,
    /// Cluster ID (default: default). Nodes with different IDs reject each other.
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Voters of the Raft group, which provides the leader, keys, locks and strong names. Must be
    /// the same on all members, including learners. Without --voters or --expect, the node does not
    /// join the Raft group.
    #[arg(long, value_name = "NAME@HOST,...")]
    voters: Vec<String>,
    /// Alternative to --voters: the first N nodes to connect become voters, and other nodes replace
    /// voters that leave or fail. With a range such as 1..3, the Raft group bootstraps at its lower
    /// end, and grows to its upper end as nodes join.
    #[arg(long, value_name = "N|MIN..MAX", conflicts_with = "voters")]
    expect: Option<String>,
    /// With --expect: this node's failure domain. Voters are spread over the zones.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// With --expect: never become a voter.
    #[arg(long, conflicts_with = "voters")]
    no_vote: bool,
    /// Maximum wait for discovery, discovered nodes and --join nodes before bootstrapping a Raft
    /// group. A limit risks a second group.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    bootstrap_timeout: Option<u32>,
    /// Maximum wait for nodes that are down or have not started Tiebeam, before bootstrapping a
    /// Raft group. A limit risks an empty group without their data.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    down_node_timeout: Option<u32>,
    /// For a discovery that lists only ready nodes: report ready after finding no peer for 10
    /// seconds. An empty or stale listing can then cause a second Raft group.
    #[arg(long)]
    ready_when_alone: bool,
    /// With --expect: how long a voter must be down before it is replaced (default: 60).
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    replace_after: Option<u32>,
    /// How long this node's locks, singletons and strong names outlive its crash (default: 3, or 15
    /// with --profile wan).
    #[arg(long, value_name = "SECONDS")]
    session_ttl: Option<String>,
    /// Maximum duration of this node's stop (default: 100).
    #[arg(long, value_name = "SECONDS")]
    shutdown_grace_period: Option<String>,
    /// Directory for this node's Raft state; must not be shared. Required if the node may vote.
    /// With :memory:, all data is lost when all nodes stop.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Run distribution only, without joining a cluster.
    #[arg(long, conflicts_with_all = ["cluster_id", "profile", "evict", "metadata", "capability", "voters", "expect", "zone", "no_vote", "bootstrap_timeout", "down_node_timeout", "ready_when_alone", "replace_after", "session_ttl", "shutdown_grace_period", "data_dir"])]
    no_cluster: bool,
    /// Timing profile for failure detection and elections. Must be the same on all members.
    #[arg(long, value_enum, default_value_t = Profile::Lan)]
    profile: Profile,
    /// Whether to declare a hung member dead and disconnect it immediately. If off, it stays
    /// suspect until the net tick timeout closes its connection. On by default with --profile fast.
    #[arg(long, value_enum)]
    evict: Option<Switch>,
    /// Metadata to advertise to other members, up to 512 bytes.
    #[arg(long, value_name = "TEXT")]
    metadata: Option<String>,
    /// Capabilities to announce, as with `Tiebeam.Capabilities`.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    capability: Vec<String>,
    /// Serve /metrics (Prometheus) and the checks over HTTP, without authentication. Loopback peers
    /// also get a status page and /status (JSON). Port 0 picks a free port.
    #[cfg(feature = "networking")]
    #[arg(long, value_name = "IP:PORT", value_parser = NonEmptyStringValueParser::new())]
    http: Option<String>,
    /// Additional host names allowed for the status page. IP addresses, unqualified names and the
    /// host in --name are always allowed.
    #[cfg(feature = "networking")]
    #[arg(long, value_name = "NAME,...")]
    http_host: Vec<String>,
    /// Serve the status page to all peers. It shows the names of processes and locks, and the exit
    /// reasons of children.
    #[cfg(feature = "networking")]
    #[arg(long)]
    http_remote_status: bool,
    /// Print a JSON object instead of `ready ...`.
    #[arg(long)]
    pub(crate) json: bool,
    /// Host the services used by the conformance tests.
    #[cfg(feature = "fixture")]
    #[arg(long)]
    pub(crate) fixture: bool,
    /// Whether to form a full mesh and share global names, like OTP's connect_all.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    connect_all: bool,
    /// Whether a node that some peers cannot reach is disconnected from all of them, like OTP's
    /// prevent_overlapping_partitions. Must be the same on all nodes.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    prevent_overlapping_partitions: bool,
    /// After losing the cluster, try to reconnect to it, not only to the --join nodes.
    #[arg(long)]
    rejoin: bool,
    /// How to resolve node names (default: auto, or none with --common-port). ERL_EPMD_PORT sets
    /// the epmd port (default: 4369).
    #[arg(long, value_enum)]
    epmd: Option<Epmd>,
    /// Require a client certificate on incoming connections, like OTP's {verify, verify_peer} and
    /// {fail_if_no_peer_cert, true}. By default, only the cookie authenticates them.
    #[arg(long, requires = "tls_cert")]
    tls_require_client_cert: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PingArguments {
    /// Node to ping.
    #[arg(value_name = "NAME@HOST")]
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) cookie: CookieArguments,
    #[command(flatten)]
    pub(crate) network: NetworkArguments,
    /// Timeout for the reply.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) timeout: u32,
    /// Print a JSON object; round_trip is in microseconds.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RpcArguments {
    /// Node to call.
    #[arg(value_name = "NAME@HOST")]
    pub(crate) node: String,
    /// Module, as an unquoted Erlang atom: lists, Elixir.Enum.
    pub(crate) module: String,
    /// Function name.
    pub(crate) function: String,
    /// Arguments as an Erlang list, such as '[1, {ok, <<"text">>}]'.
    #[arg(default_value = "[]")]
    pub(crate) args: String,
    #[command(flatten)]
    pub(crate) cookie: CookieArguments,
    #[command(flatten)]
    pub(crate) network: NetworkArguments,
    /// Timeout for the call.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) timeout: u32,
    /// Print a JSON object with the result in Erlang syntax, after any output from the function.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The target member and its connection options.
#[derive(Debug, Args)]
pub(crate) struct MemberArguments {
    /// Member to send the request to.
    #[arg(value_name = "NAME@HOST")]
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) cookie: CookieArguments,
    #[command(flatten)]
    pub(crate) network: NetworkArguments,
    /// Timeout for the reply.
    #[arg(long, value_name = "SECONDS", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) timeout: u32,
}

#[derive(Debug, Args)]
pub(crate) struct MembersArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Print JSON instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RegistryArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Scope to list. Use global for the names in OTP's global. Defaults to all other
    /// scopes, without Tiebeam's own names and groups.
    #[arg(long, value_name = "SCOPE")]
    pub(crate) scope: Option<String>,
    /// Print a JSON array of objects instead of a table; terms are written in Erlang syntax.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StepDownArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Voter to transfer leadership to. Defaults to the one that can take over soonest.
    #[arg(long, value_name = "NAME@HOST")]
    pub(crate) to: Option<String>,
    /// Make this singleton's active node step down, instead of the leader.
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    pub(crate) singleton: Option<String>,
    /// Print a JSON object.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct VotersArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Promote this node to voter once its log has caught up. It must run with --voters.
    #[arg(long, value_name = "NAME@HOST", conflicts_with_all = ["remove", "force_new_cluster"])]
    pub(crate) add: Option<String>,
    /// Demote this voter to learner. Also works if the node is permanently down.
    #[arg(long, value_name = "NAME@HOST", conflicts_with = "force_new_cluster")]
    pub(crate) remove: Option<String>,
    /// Bootstrap a new Raft group from the target member's data, with that member as the only
    /// voter. Use only after permanently losing more than half of the voters. Refused while a
    /// leader is heard, or if a connected node has a later log.
    ///
    /// On a node that still waits to bootstrap, this ends the wait and starts an empty Raft group,
    /// unless a connected node has data.
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// Raise all further fencing tokens above the clock, and so above those of a stray node. Locks
    /// are lost, and singletons restart.
    #[arg(long, conflicts_with_all = ["add", "remove", "force_new_cluster"])]
    pub(crate) advance_tokens: bool,
    /// Print a JSON array of the nodes, or an object after a change.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Kind of workload that is placed across nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TaskKind {
    Ring,
    Pool,
}

impl std::fmt::Display for TaskKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Ring => "ring",
            Self::Pool => "pool",
        })
    }
}

/// One ring or pool.
#[derive(Debug, Args)]
pub(crate) struct TargetArguments {
    /// Kind of workload.
    #[arg(value_enum)]
    pub(crate) kind: TaskKind,
    /// Ring or pool name: the text of an atom or binary, or any term in Erlang syntax.
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct RebalanceArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    #[command(flatten)]
    pub(crate) what: TargetArguments,
    /// Print a JSON array of the affected nodes.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MoveArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    #[command(flatten)]
    pub(crate) what: TargetArguments,
    /// Zero-based partition or replica number.
    pub(crate) slot: u32,
    /// Destination node.
    #[arg(long, value_name = "NAME@HOST")]
    pub(crate) to: String,
    /// Print a JSON array of the affected nodes.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DiscardArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// The supervisor or ring.
    pub(crate) name: String,
    /// The partition's number, or the child's ID: as the status shows it, as text, or in Erlang
    /// syntax.
    #[arg(required_unless_present = "all")]
    pub(crate) id: Option<String>,
    /// Discard every state with which its children or partitions fail to start.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// With --all: if the ring runs on no node, delete all its states, including readable ones.
    #[arg(long, requires = "all", conflicts_with = "id")]
    pub(crate) removed: bool,
}

#[derive(Debug, Args)]
pub(crate) struct WithdrawArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// The revision of the command's batch.
    pub(crate) revision: u64,
    /// The command's position in that batch, from 0.
    pub(crate) index: usize,
}

/// An admin request for one node.
#[derive(Debug, Args)]
pub(crate) struct NodeOrderArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Apply to this ring only. Without --ring or --pool, applies to all rings and pools.
    #[arg(long, value_name = "NAME", conflicts_with = "pool")]
    pub(crate) ring: Option<String>,
    /// Apply to this pool only.
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
    /// Print a JSON array of the affected rings and pools.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct WeightArguments {
    #[command(flatten)]
    pub(crate) on: NodeOrderArguments,
    /// Weight from 1 to 1000. Nodes default to 100.
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) weight: u32,
}

#[derive(Debug, Args)]
pub(crate) struct LabelArguments {
    #[command(flatten)]
    pub(crate) on: NodeOrderArguments,
    /// KEY=VALUE sets a label, KEY- removes it.
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<(String, Option<String>)>,
}

fn label(text: &str) -> Result<(String, Option<String>), String> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), Some(value.to_owned()))),
        None => match text.strip_suffix('-') {
            Some(key) => Ok((key.to_owned(), None)),
            None => Err("expected KEY=VALUE, or KEY- to remove a label".to_owned()),
        },
    }
}

#[derive(Debug, Args)]
pub(crate) struct KvArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Operation to perform.
    #[arg(value_enum)]
    pub(crate) action: KvAction,
    /// The key. For list, an optional key prefix. For export and import, the file, or - for
    /// standard output or input.
    pub(crate) key: Option<String>,
    /// The value to put, or - to read it from standard input, if that is a file or a pipe. Fails if
    /// it is empty, or sends nothing within --timeout. After --, a dash is the value.
    pub(crate) value: Option<String>,
    /// Read the member's local copy, which may be stale. Does not need a leader.
    #[arg(long)]
    pub(crate) local: bool,
    /// For import: replace existing keys and state machines, and list the keys that were replaced.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Parse and print values as terms in Erlang syntax instead of strings.
    #[arg(long)]
    pub(crate) term: bool,
    /// For put: store a string even if the key holds a value of another type.
    #[arg(long, conflicts_with = "term")]
    pub(crate) string: bool,
    /// Print JSON: objects with key, value (in Erlang syntax) and revision, in an array for list.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KvAction {
    /// Set a key and print the revision.
    Put,
    /// Print a key's value; a file or a pipe gets a string's exact bytes. Fails if the key does not
    /// exist.
    Get,
    /// Delete a key and print the revision.
    Delete,
    /// Print keys and values, in order.
    List,
    /// Write a consistent backup of all keys to a file.
    Export,
    /// Restore a backup; prints the number of keys written.
    Import,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArguments {
    #[command(flatten)]
    pub(crate) member: MemberArguments,
    /// Exit after N events.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Print one JSON object per line, even in a terminal.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsArguments {
    /// Shell to generate the script for.
    #[arg(value_enum)]
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub(crate) struct DemoArguments {
    /// Path to the compiled Elixir package, such as _build/dev/lib/tiebeam. With it, the Elixir
    /// node joins as a member.
    #[arg(long, value_name = "DIR")]
    pub(crate) package: Option<PathBuf>,
}

/// Source of the distribution cookie.
#[derive(Debug, Args)]
pub(crate) struct CookieArguments {
    /// Distribution cookie. Unlike the environment variable, the option is visible to other users
    /// in the process list.
    #[arg(long, conflicts_with = "cookie_file", value_parser = secret)]
    cookie: Option<Cookie>,
    /// File containing the cookie. Without either option, ~/.erlang.cookie is used.
    #[arg(long, value_name = "FILE")]
    cookie_file: Option<PathBuf>,
}

/// Parses the value into a `Cookie`, whose `Debug` output is redacted.
fn secret(text: &str) -> Result<Cookie, std::convert::Infallible> {
    Ok(Cookie::new(text))
}

impl CookieArguments {
    pub(crate) fn read(&self) -> Result<Cookie, Failure> {
        match (&self.cookie, &self.cookie_file) {
            (Some(cookie), _) if cookie.as_str().is_empty() => Err(Failure::usage(
                "the cookie is empty; use at least one character",
            )),
            (Some(cookie), _) => Ok(cookie.clone()),
            (None, Some(path)) => Cookie::from_file(trim_path(path)).map_err(Failure::usage),
            (None, None) => Cookie::from_home().map_err(|error| {
                Failure::usage(format!(
                    "{error} (or use --cookie, --cookie-file, TIEBEAM_COOKIE)"
                ))
            }),
        }
    }
}

/// See [`tiebeam_node::EpmdMode`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Epmd {
    /// Use this host's epmd, or serve epmd if none is running.
    Auto,
    /// Use this host's epmd; fail if none is running.
    Client,
    /// Serve epmd for this host; fail if one is already running.
    Serve,
    /// Do not use epmd; resolve nodes with --address and --common-port.
    None,
}

/// The timing profiles of [`tiebeam_node::ClusterConfig`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Profile {
    /// Local network: detects a hung node in about 10 seconds.
    Lan,
    /// Local network where nodes never stall for a second: detects a hung node in 1 to 3 seconds.
    Fast,
    /// Wide-area network: detects a hung node in about a minute.
    Wan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

/// Converts a number of seconds from the command line.
pub(crate) fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(u64::from(seconds))
}
