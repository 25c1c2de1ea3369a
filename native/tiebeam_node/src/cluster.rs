//! The cluster on a Rust node: a process, registered as `tiebeam`, that drives `tiebeam_core`.
//!
//! ```text
//!  signals, node events ──►┐                       ┌──► messages to remote `tiebeam`, dials
//!  handle requests ───────►│ process ──► core ──►  ├──► members, events for handles, subscribers
//!  the core's deadline ───►│                       ├──► pings to plain BEAM nodes, evictions
//!  received data ─────────►┘                       └──► replies
//! ```
//!
//! The driver follows the contract of `tiebeam_core`. Only this process steps the core. `now` is
//! monotonic and read at each step, so the core sees how late its timers fire. Effects are executed
//! in order, and sends are best effort. The driver wakes the core at its deadline, and after each
//! batch if the deadline has passed. It makes no decisions.
//!
//! Name and group lookups read a shared table and never wait for this process. The driver is the
//! table's only writer, and updates it before replying to a request.
//!
//! Any node, with or without Tiebeam, can call the process, as in
//! `GenServer.call({:tiebeam, node}, :members)`:
//!
//! | request | reply |
//! |---|---|
//! | `:members` | `[%Tiebeam.Member{}]` |
//! | `:health` | `%{multiplier: 1, stalls: 0, minority: false, group: :ok}`; for `group` and the optional `reason` and `witness` see `t:Tiebeam.health/0` |
//! | `:metrics` | `%{sent: 12, received: 11, ...}`, the fields of [`Metrics`](tiebeam_core::Metrics) |
//! | `{:subscribe, pid}` | `:ok`, and from then on `{:tiebeam, cluster, event}` to `pid`, where `cluster` is the cluster identity as a string; `{:error, {:too_many_subscribers, limit}}`; `{:error, :noconnection}` if `pid` is on a disconnected node |
//! | `{:unsubscribe, pid}` | `:ok` |
//! | `{:whereis, scope, name}` | a pid, or `nil` |
//! | `{:lookup, scope, name}` | `{pid, metadata}`, or `nil` |
//! | `{:register, scope, name, pid}`, and with `metadata` | `:ok`; `{:error, {:taken, pid}}`; `{:error, :noproc}`; `{:error, {:invalid, text}}`, where the text describes the problem and any limit |
//! | `{:unregister, scope, name}` | `:ok`; `{:error, :unknown}`; `{:error, {:taken, pid}}` if it was registered elsewhere |
//! | `{:members, scope, group}` | `[pid]` |
//! | `{:join, scope, group, pid}`, and with `metadata`; `{:leave, scope, group, pid}` | as for names |
//! | `{:names, scope}` | `[{name, pid, metadata}]`, in no particular order |
//! | `:all_names` | `[{scope, name, pid, metadata}]` of all scopes but `global`, without Tiebeam's own names |
//! | `{:groups, scope}` | `[{group, [{pid, metadata}]}]`, in no particular order |
//! | `:all_groups` | `[{scope, group, pid, metadata}]` of all scopes, without Tiebeam's own groups |
//! | `:leader` | `{:ok, node, term}`, or `:none` |
//! | `:step_down`, `{:step_down, node}` | `{:ok, term}` once another node leads; `{:error, reason}` |
//! | `:voters` | `{:ok, [%{node: node, voter: true, heard: true, matched: 12, member: 7}]}`; `heard` and `matched` are `nil` unless the leader replies, but each node knows its own `matched` |
//! | `{:add_voter, node}`, `{:remove_voter, node}`, `:force_new_cluster`, `:advance_tokens` | `{:ok, entry}`; `{:error, reason}` |
//! | `{:subscribe_leader, pid}` | as for `:subscribe`; then `{:tiebeam, cluster, {:leader, node, term}}` immediately and after each change, where `node` is `nil` if there is no leader |
//! | `{:unsubscribe_leader, pid}` | `:ok` |
//! | `{:kv, :put, key, value}`, `{:kv, :delete, key}` | `{:ok, revision}` when the change is acknowledged; `{:error, reason}` |
//! | `{:kv, :cas, key, revision, value}`, `{:kv, :delete, key, revision}` | the same, or `{:error, {:differs, revision}}`; an absent key has revision 0 |
//! | `{:kv, :get, key}` | `{:ok, value, revision}`; `:not_found`; `{:error, reason}` |
//! | `{:kv, :list, prefix}` | `{:ok, [{key, value, revision}]}`, in order; `{:error, reason}` |
//! | `{:kv, :get, key, :local}`, `{:kv, :list, prefix, :local}` | the same, from the local replica |
//! | `{:kv, :export}`, `{:kv, :export, :local}` | `{:ok, backup}`, `{:error, reason}` |
//! | `{:kv, :import, backup}` | `{:ok, count}`, `{:error, reason}` |
//! | `{:kv, :restore, backup}` | `{:ok, %{written: count, replaced: [key]}}`, `{:error, reason}` |
//! | `:status` | the map behind `/status` |
//! | `:owners` | `%{singletons: [{name, node, token, state}], partitions: [{ring, node, count}]}` |
//! | `:locks`, `:singletons` | `[{name, token, pid, metadata}]` |
//!
//! A reason is `{:not_founded, missing}` (Raft bootstrap is waiting for these nodes, or this many),
//! `{:no_replica, limit}` (the Raft group is full and this node is not in it), `:no_group` (no
//! voters are configured), `:no_quorum` (nothing was changed), `:unknown` (the change may have been
//! applied), `:busy`, `:full`, `:stopped`, `:left` or `{:invalid, text}`.
//!
//! A scope is an atom or the equivalent binary. Requests without metadata can omit it, which
//! selects `:default`. Two scopes are read-only: `:global` exposes OTP's `global` names, and
//! `:strong` the strong names. A caller can register only processes on its own node or this one.
//! This node then owns the registration and monitors the process, so a plain BEAM node can use the
//! registry through any member. A process that loses its name to an older registration receives
//! `{:tiebeam, cluster, {:lost, scope, name, kept}}`, where `kept` is the current holder or `nil`.
//!
//! Subscribers are monitored, and removed when they exit. Events are `{:member, :up | :suspect |
//! :recovered | :updated | :down | :left, member}`, `{:contested, member, reason}`,
//! `{:conflict, member, creation}`, `{:refused, node, cluster}`, `{:stalled, milliseconds}`,
//! `{:health, multiplier}`, `{:broadcast, node, binary}`, and `{:missed, count}` after events were
//! dropped on a busy connection.

mod clock;
mod codec;
pub mod delivery;
mod driver;
pub mod membership;
pub mod raft;
pub mod registry;
mod similar_name;
pub mod status;
mod term;

use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::discovery::Sources;
use tiebeam_core::raft::group;
use tiebeam_core::{Cluster, Config, Event, Kind, Member, NodeName};
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, watch};

use crate::cluster::clock::Clock;
use crate::cluster::codec::Atoms;
use crate::cluster::driver::dials::Dials;
use crate::cluster::driver::disk::Writer;
use crate::cluster::driver::hosts::Hosts;
use crate::cluster::driver::observations::Observations;
use crate::cluster::driver::watched::Watched;
use crate::cluster::driver::{
    Calls, ContactFeed, Driver, EventSubscribers, Lists, Members, Watchdog, Watches, WitnessCalls,
    connection_events,
};
use crate::cluster::membership::event::MAX_EVENTS;
use crate::cluster::membership::handle::{CoreStatus, DriverRequest, MAX_REQUESTS, SharedStatus};
use crate::cluster::membership::{ClusterConfig, ClusterError, ClusterEvent, ClusterHandle};
use crate::cluster::raft::replica::LeaderUpdate;
use crate::cluster::raft::witness::AnyWitness;
use crate::cluster::raft::{DEFAULT_TIMEOUT, MAX_LEADER_CHANGES, Voters};
use crate::cluster::registry::event::{KeyedEvent, MAX_REGISTRY_EVENTS};
use crate::cluster::registry::resolvers::{Resolvers, Verdicts};
use crate::cluster::registry::table::Tables;
use crate::cluster::registry::{DEFAULT_SCOPE, Shared};
use crate::node::error::SpawnError;
use crate::node::process::Process;
use crate::node::{Node, NodeEvent};
use crate::util::publisher::Publisher;
use crate::util::time::{core_duration, std_duration};

/// How often a rejoining node polls for its graceful leave to complete.
const LEAVE_POLL: Duration = Duration::from_millis(20);

/// A configured core, and what its driver needs from the configuration.
struct OpenedCore {
    core: Cluster,
    /// Whether the node takes part in a Raft group.
    is_participant: bool,
    writer: Writer,
    dials: Dials,
    witness: Option<AnyWitness>,
    verdict_time: Duration,
    probe_interval: tiebeam_core::Duration,
}

/// The driver's ends of the channels that a [`ClusterHandle`] reads.
struct Outputs {
    members: watch::Sender<Arc<[Member]>>,
    events: Publisher<ClusterEvent>,
    registry_events: Publisher<KeyedEvent>,
    leaders: Publisher<LeaderUpdate>,
}

impl Node {
    /// Joins a cluster: this node looks for the other members and becomes visible to them.
    ///
    /// ```no_run
    /// # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use tiebeam_node::{ClusterConfig, ClusterEvent};
    ///
    /// let cluster = node.cluster(ClusterConfig::fast().join(["app@127.0.0.1"])).await?;
    /// let mut events = cluster.subscribe();
    /// println!("here: {:?}", cluster.members());
    /// while let Some(event) = events.recv().await {
    ///     if let ClusterEvent::Down(member) = event {
    ///         println!("{} is gone", member.node);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The cluster server runs as a registered process ([`ClusterConfig::process`]) until the node
    /// stops. Other nodes cannot kill it. If it exits ([`ClusterHandle::is_stopped`]), handles keep
    /// their last member list, name lookups find nothing, and the cluster can be started again.
    /// After [`ClusterHandle::leave`], the server only replies that the node has left, and exits
    /// when the node rejoins. Live processes then get their names, groups and services back. A name
    /// that was taken meanwhile is [lost in a conflict](crate::OnConflict).
    ///
    /// Any node can call the server, as in `GenServer.call({:tiebeam, node}, :members)`:
    ///
    /// - Membership: `:members`, `:health`, `:metrics`, `{:subscribe, pid}`, `{:unsubscribe, pid}`.
    /// - Names: `{:whereis, scope, name}`, `{:lookup, scope, name}`,
    ///   `{:register, scope, name, pid}`, `{:register, scope, name, pid, metadata}`,
    ///   `{:unregister, scope, name}`, `{:names, scope}`.
    /// - Groups: `{:members, scope, group}`, `{:join, scope, group, pid}`,
    ///   `{:leave, scope, group, pid}`, `{:groups, scope}`.
    /// - Raft: `:leader`, `{:subscribe_leader, pid}`, `{:kv, :put, key, value}`,
    ///   `{:kv, :get, key}`, `{:kv, :delete, key}`, `{:kv, :list, prefix}`, `:locks`.
    ///
    /// Subscribers receive `{:tiebeam, cluster, event}`, where `cluster` is the cluster identity.
    ///
    /// # Cancel safety
    /// With a data directory, the call waits for it to be read; dropping the future before then
    /// cancels the join. Without one, the node joins on the first poll, unless it has previously
    /// left.
    pub async fn cluster(&self, config: ClusterConfig) -> Result<ClusterHandle, ClusterError> {
        self.runtime().set_networked();
        self.runtime().in_context(self.start_cluster(config)).await
    }

    /// Spawns the cluster server, replacing a server of the same name that has left its cluster.
    async fn spawn_driver(&self, name: &Atom) -> Result<Process, SpawnError> {
        if let Some(before) = self.router().whereis(name)
            && before.mailbox.is_guarded()
            && self.has_left(&before.pid).await
        {
            self.wait_for_graceful_leave(&before.pid).await;
            self.router().exit(&before, Term::atom("normal"));
        }
        self.spawn(name.as_str())
    }

    /// Waits for a leaving node to give up its vote and release its claims. If its server exited
    /// earlier, peers would treat the node as crashed.
    async fn wait_for_graceful_leave(&self, process: &Pid) {
        let request = || self.call_term(process, Term::atom("health"), DEFAULT_TIMEOUT);
        while let Ok(health) = request().await {
            let group = health.as_map().and_then(|health| health.get_atom("group"));
            let is_participant = group.is_some_and(|group| {
                let tag = group.as_tuple().and_then(<[Term]>::first);
                !group.is_atom("none") && !tag.is_some_and(|tag| tag.is_atom("stopped"))
            });
            if !is_participant {
                return;
            }
            tokio::time::sleep(LEAVE_POLL).await;
        }
    }

    /// Asks a cluster server whether this node has left.
    async fn has_left(&self, process: &Pid) -> bool {
        let members = self.call_term(process, Term::atom("members"), DEFAULT_TIMEOUT);
        let Ok(Term::List(members)) = members.await else {
            return false;
        };
        members.iter().filter_map(Term::as_map).any(|member| {
            let is = |key, value| member.get_atom(key).is_some_and(|term| term.is_atom(value));
            is("node", self.name().as_str()) && is("status", "left")
        })
    }

    async fn start_cluster(&self, config: ClusterConfig) -> Result<ClusterHandle, ClusterError> {
        // These fail as `ClusterError::Name`, before the stricter check of the settings.
        node_names(&config.join)?;
        if let Voters::Named(nodes) = &config.voters {
            node_names(nodes)?;
        }
        let config = config.read_settings(self.name().as_str())?;
        let registered = Atom::new(&config.process)
            .map_err(|error| ClusterError::Process(SpawnError::Invalid(error.to_string())))?;
        let process = self.spawn_driver(&registered).await;
        let process = process.map_err(ClusterError::Process)?;
        let opened = self.open_core(config, process.pid()).await?;
        let (requests, request_rx) = mpsc::channel(MAX_REQUESTS);
        let previous = self.extension::<Tables>().latest(&registered);
        let (handle, outputs) = self.new_handle(&opened, &registered, requests);
        let mut driver = self.new_driver(opened, &handle, outputs);

        process.monitor_nodes();
        let up = |visible| move |node| NodeEvent::Up { node, visible };
        let visible = self.nodes().into_iter().map(up(true));
        let hidden = self.hidden_nodes().into_iter().map(up(false));
        let connected = visible
            .chain(hidden)
            .flat_map(|event| connection_events(event, self));
        driver.step(connected.chain([Event::Woke]), &process);
        driver.restore(previous.carryover.hand_over(&handle.registry), &process);
        self.serve(process, |process| async move {
            driver.run(process, request_rx).await;
            Ok(())
        });
        Ok(handle)
    }

    /// Opens the store, and configures the core for the server with this pid.
    async fn open_core(
        &self,
        config: ClusterConfig,
        server: &Pid,
    ) -> Result<OpenedCore, ClusterError> {
        let ClusterConfig {
            cluster,
            join,
            process: _,
            metadata,
            evict,
            timing,
            registry: limits,
            voters,
            #[cfg(feature = "store")]
            data_dir,
            leadership: pace,
            replace_after,
            shutdown_grace_period,
            mut policy,
            witness,
            allows_memory: _,
        } = config;
        let timeout = policy
            .witness_timeout
            .unwrap_or(group::DEFAULT_WITNESS_TIMEOUT);
        policy.witness_timeout = witness.is_some().then_some(timeout);
        #[cfg(not(feature = "store"))]
        let data_dir: Option<std::convert::Infallible> = None;
        let verdict_time = std_duration(limits.resolve_timeout);
        let own = NodeName::parse(self.name().as_str()).map_err(ClusterError::Name)?;
        let join = node_names(&join)?;
        let dials = Dials::joining(join.iter().filter_map(|node| Atom::new(node.as_str()).ok()));
        let voters = match voters {
            Voters::None if data_dir.is_some() => return Err(ClusterError::NothingToKeep),
            Voters::None if witness.is_some() => return Err(ClusterError::WitnessWithoutVoters),
            Voters::None => None,
            Voters::Named(nodes) => Some(group::Voters::Named(
                node_names(&nodes)?.into_iter().collect(),
            )),
            Voters::Expect(count) => Some(group::Voters::Expect(count)),
        };
        let is_participant = voters.is_some();
        let maintenance = group::Maintenance {
            replace_after: core_duration(replace_after),
            durable: data_dir.is_some(),
        };
        let opened = match data_dir {
            None => Writer::memory(),
            #[cfg(not(feature = "store"))]
            Some(never) => match never {},
            #[cfg(feature = "store")]
            Some(directory) => Writer::open(directory, own.clone(), cluster.clone()).await?,
        };
        let (member, stored, writer) = (opened.member, opened.stored, opened.writer);
        let sources = Sources {
            expect: match voters {
                Some(group::Voters::Expect(count)) => count,
                _ => 0,
            },
            may_vote: !policy.declines_vote,
            has_list: !join.is_empty() || self.transport().contacts().borrow().has_discovery(),
            has_witness: witness.is_some(),
            has_data: !stored.is_empty(),
        };
        let leadership = voters.map(|voters| group::Config {
            member,
            voters,
            timing: pace,
            stored,
        });
        let probe_interval = timing.probe_interval;
        let core = Cluster::new(Config {
            // Pids are sequential, so a later server on this node has a higher incarnation.
            incarnation: u64::from(server.serial) << 32 | u64::from(server.id),
            cluster,
            join,
            seed: rand::random(),
            metadata,
            evict,
            timing,
            registry: limits,
            leadership,
            maintenance,
            ..Config::new(own, self.creation(), Kind::Rust)
        })
        .map_err(ClusterError::Config)?;
        let core = core.with_policy(policy).map_err(ClusterError::Policy)?;
        if !sources.suffice() {
            return Err(ClusterError::NoNodeList(self.name().as_str().to_owned()));
        }
        self.set_grace_period(core_duration(shutdown_grace_period));
        Ok(OpenedCore {
            core,
            is_participant,
            writer,
            dials,
            witness,
            verdict_time,
            probe_interval,
        })
    }

    fn new_handle(
        &self,
        opened: &OpenedCore,
        registered: &Atom,
        requests: mpsc::Sender<DriverRequest>,
    ) -> (ClusterHandle, Outputs) {
        let (members, watched) = watch::channel(Arc::from([]));
        let status = SharedStatus::new(CoreStatus::from_core(&opened.core), opened.probe_interval);
        let events = Publisher::new(MAX_EVENTS);
        let registry_events = Publisher::new(MAX_REGISTRY_EVENTS);
        let leaders = Publisher::new(MAX_LEADER_CHANGES);
        let leadership = raft::Shared {
            node: self.clone(),
            is_participant: opened.is_participant,
            replica: Arc::default(),
            requests: requests.clone(),
            clock: Clock::start(),
            leaders: leaders.subscriptions(),
            next_watch: Arc::default(),
            options: None,
            timeout: DEFAULT_TIMEOUT,
        };
        let registry = Shared {
            node: self.clone(),
            table: self.extension::<Tables>().begin(registered),
            requests: requests.clone(),
            events: registry_events.subscriptions(),
            resolvers: Resolvers::default(),
            offers: Arc::default(),
            scope: DEFAULT_SCOPE.into(),
            members: watched.clone(),
            hide_suspects: false,
            leadership: leadership.clone(),
        };
        let handle = ClusterHandle {
            members: watched,
            status,
            events: events.subscriptions(),
            requests,
            registry,
            leadership,
            process: registered.clone(),
            leaving: watch::Sender::new(false),
        };
        let outputs = Outputs {
            members,
            events,
            registry_events,
            leaders,
        };
        (handle, outputs)
    }

    fn new_driver(&self, opened: OpenedCore, handle: &ClusterHandle, outputs: Outputs) -> Driver {
        let mut core = opened.core;
        let leadership = handle.leadership.clone();
        let contacts = ContactFeed::start(self, &mut core, leadership.clock.now());
        let replica = Arc::clone(&leadership.replica);
        let watchdog = Watchdog::new(
            self.clone(),
            core.view().cluster(),
            leadership.clock,
            replica,
        );
        Driver {
            node: self.clone(),
            registered: handle.process.clone(),
            core,
            members: Members::new(outputs.members),
            status: handle.status.clone(),
            event_subscribers: EventSubscribers::new(outputs.events, outputs.leaders),
            observations: Observations::default(),
            calls: Calls::default(),
            dials: opened.dials,
            contacts,
            hosts: Hosts::default(),
            registry: handle.registry.clone(),
            registry_events: outputs.registry_events,
            watched: Watched::default(),
            verdicts: Verdicts::default(),
            verdict_time: opened.verdict_time,
            lists: Lists::new(handle.clone()),
            atoms: Atoms::default(),
            writer: opened.writer,
            leadership,
            watchdog,
            watches: Watches::default(),
            witness_calls: WitnessCalls::new(opened.witness),
        }
    }
}

fn node_names(nodes: &[String]) -> Result<Vec<NodeName>, ClusterError> {
    let parse = |node: &String| NodeName::parse(node).map_err(ClusterError::Name);
    nodes.iter().map(parse).collect()
}
