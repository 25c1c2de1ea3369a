//! The cluster on a Rust node: the driver of `tiebeam_core`, a process with the registered name `tiebeam`.
//!
//! ```text
//!  signals, node events ──►┐                       ┌──► messages to `tiebeam` on other nodes, dials
//!  requests of handles ───►│ process ──► core ──►  ├──► members and events for handles and subscribers
//!  the core's deadline ───►│                       ├──► questions to the kernels of plain BEAM nodes, evictions
//!  what was received ─────►┘                       └──► replies
//! ```
//!
//! The driver keeps the contract of `tiebeam_core`: this process alone steps the core. `now` never goes back, and is read
//! when the step is made, so that the core sees how late its timers are. Actions are carried out in order. A send is best
//! effort. The driver wakes at the core's deadline, and at the end of each turn if that is due. It decides nothing.
//!
//! Names and groups are looked up in a table that this process alone writes, before it answers a request. Callers share the
//! table and never wait for this process.
//!
//! Any node, with or without Tiebeam, may ask its process, as in `GenServer.call({:tiebeam, node}, :members)`:
//!
//! | request | reply |
//! |---|---|
//! | `:members` | `[%Tiebeam.Member{}]` |
//! | `:health` | `%{multiplier: 1, stalls: 0, minority: false, group: :ok}`; for `group` see `t:Tiebeam.health/0` |
//! | `:metrics` | `%{sent: 12, received: 11, ...}`, the fields of [`Metrics`](tiebeam_core::Metrics) |
//! | `{:subscribe, pid}` | `:ok`, and from then on `{:tiebeam, cluster, event}` to `pid`, where `cluster` is the identity of the cluster as a string; `{:error, {:too_many_subscribers, limit}}`; `{:error, :noconnection}` if `pid` is of a node that is not connected |
//! | `{:unsubscribe, pid}` | `:ok` |
//! | `{:whereis, scope, name}` | a pid, or `nil` |
//! | `{:lookup, scope, name}` | `{pid, metadata}`, or `nil` |
//! | `{:register, scope, name, pid}`, and with `metadata` | `:ok`; `{:error, {:taken, pid}}`; `{:error, :noproc}`; `{:error, {:invalid, text}}`, where the text says what is wrong, and the limit |
//! | `{:unregister, scope, name}` | `:ok`; `{:error, :unknown}`; `{:error, {:taken, pid}}` if it was registered elsewhere |
//! | `{:members, scope, group}` | `[pid]` |
//! | `{:join, scope, group, pid}`, and with `metadata`; `{:leave, scope, group, pid}` | as for names |
//! | `{:names, scope}` | `[{name, pid, metadata}]`, in no particular order |
//! | `{:groups, scope}` | `[{group, [{pid, metadata}]}]`, in no particular order |
//! | `:leader` | `{:ok, node, term}`, or `:none` |
//! | `:step_down`, `{:step_down, node}` | `{:ok, term}` once another node leads; `{:error, reason}` |
//! | `:voters` | `{:ok, [%{node: node, voter: true, heard: true, matched: 12, member: 7}]}`; `heard` and `matched` are `nil` unless the leader answers, but each node knows its own `matched` |
//! | `{:add_voter, node}`, `{:remove_voter, node}`, `:force_new_cluster` | `{:ok, entry}`; `{:error, reason}` |
//! | `{:subscribe_leader, pid}` | as for `:subscribe`; then `{:tiebeam, cluster, {:leader, node, term}}` at once and after each change, where `node` is `nil` if there is no leader |
//! | `{:unsubscribe_leader, pid}` | `:ok` |
//! | `{:kv, :put, key, value}`, `{:kv, :delete, key}` | `{:ok, revision}` when the change is acknowledged; `{:error, reason}` |
//! | `{:kv, :get, key}` | `{:ok, value, revision}`; `:not_found`; `{:error, reason}` |
//! | `{:kv, :list, prefix}` | `{:ok, [{key, value, revision}]}`, in order; `{:error, reason}` |
//! | `{:kv, :get, key, :local}`, `{:kv, :list, prefix, :local}` | the same, of what this node has |
//! | `{:kv, :export}`, `{:kv, :export, :local}` | `{:ok, backup}`, `{:error, reason}` |
//! | `{:kv, :import, backup}` | `{:ok, count}`, `{:error, reason}` |
//! | `:locks` | `[{name, token, pid, metadata}]` |
//!
//! A reason is `{:not_founded, missing}` (the group waits for these nodes, or for this number of nodes),
//! `{:no_replica, limit}` (the group is full, and the node is no member of it), `:no_group` (the node was started without
//! voters), `:no_quorum` (nothing was changed), `:unknown` (the change may have been made), `:busy`, `:full`, `:stopped`,
//! `:left` or `{:invalid, text}`.
//!
//! A scope is an atom or the binary of its text. Requests without metadata may leave the scope out; it is then `:default`.
//! The scope `:global` shows the names of OTP's `global`, and `:strong` those on which the cluster agrees; both are read-only.
//! A caller may register only processes of its own node or of this node. This node then answers for the process, and monitors
//! it: a plain BEAM node takes part in the registry through any member. A process that loses its name to an older registration
//! is sent `{:tiebeam, cluster, {:lost, scope, name, kept}}`, where `kept` is the pid that has the name now, or `nil`.
//!
//! Subscribers are monitored, and forgotten when they end. Events are
//! `{:member, :up | :suspect | :recovered | :updated | :down | :left, member}`, `{:contested, member, reason}`,
//! `{:conflict, member, creation}`, `{:refused, node, cluster}`, `{:stalled, milliseconds}`, `{:health, multiplier}`,
//! `{:broadcast, node, binary}`, and `{:missed, count}` after a time in which the link to the subscriber was busy.

mod clock;
mod codec;
pub mod delivery;
mod driver;
pub mod leadership;
pub mod membership;
pub mod registry;
pub mod status;
mod term;

use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::leadership::group;
use tiebeam_core::{Cluster, Config, Event, Kind, NodeName};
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
    Calls, ContactFeed, Driver, EventSubscribers, Lists, Members, Watches, connection_events,
};
use crate::cluster::leadership::{DEFAULT_TIMEOUT, MAX_LEADER_CHANGES, Voters};
use crate::cluster::membership::event::MAX_EVENTS;
use crate::cluster::membership::handle::{MAX_REQUESTS, SharedVitals, Vitals};
use crate::cluster::membership::{ClusterConfig, ClusterError, ClusterHandle};
use crate::cluster::registry::event::MAX_REGISTRY_EVENTS;
use crate::cluster::registry::resolvers::{Resolvers, Verdicts};
use crate::cluster::registry::table::Tables;
use crate::cluster::registry::{DEFAULT_SCOPE, Shared};
use crate::node::error::SpawnError;
use crate::node::process::Process;
use crate::node::{Node, NodeEvent};
use crate::util::publisher::Publisher;
use crate::util::time::{core_duration, std_duration};

/// How often a node that joins again looks whether its departure is over.
const LEAVE_POLL: Duration = Duration::from_millis(20);

impl Node {
    /// Makes this node a member of a cluster: it looks for the other members, and they find it.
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
    /// The cluster runs as a process with a registered name ([`ClusterConfig::process`]) until the node stops. Other nodes
    /// cannot end that process. If it ends, the handles keep the members they saw last and know no names any more
    /// ([`ClusterHandle::has_ended`]), and the cluster can be started again. After [`ClusterHandle::leave`] the process only
    /// answers that the node has left, and ends when the node joins again.
    ///
    /// Any node may ask this process, as in `GenServer.call({:tiebeam, node}, :members)`: `:members`, `:health`,
    /// `:metrics`, `{:subscribe, pid}`, `{:unsubscribe, pid}`; `{:whereis, scope, name}`, `{:lookup, scope, name}`,
    /// `{:register, scope, name, pid}` and `{:register, scope, name, pid, metadata}`, `{:unregister, scope, name}`,
    /// `{:names, scope}`; `{:members, scope, group}`, `{:join, scope, group, pid}`, `{:leave, scope, group, pid}`,
    /// `{:groups, scope}`; `:leader`, `{:subscribe_leader, pid}`, `{:kv, :put, key, value}`, `{:kv, :get, key}`,
    /// `{:kv, :delete, key}`, `{:kv, :list, prefix}`, `:locks`. A subscriber gets `{:tiebeam, cluster, event}`, where `cluster`
    /// is the identity of the cluster.
    ///
    /// # Cancel safety
    /// With a data directory, the call waits until the directory is read; if the future is dropped before that, the node is no
    /// member. Without one, the call does not wait, unless the node has left before: once polled, the node is a member.
    pub async fn cluster(&self, config: ClusterConfig) -> Result<ClusterHandle, ClusterError> {
        self.runtime().within(self.start_cluster(config)).await
    }

    /// Starts the process of a cluster. One that has this name, and has left its cluster, makes room.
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

    /// Waits until a node that leaves has given away its vote and its claims, which takes some seconds at most. If its process
    /// ended before that, the others would take the node for crashed.
    async fn wait_for_graceful_leave(&self, process: &Pid) {
        let ask = || self.call_term(process, Term::atom("health"), DEFAULT_TIMEOUT);
        while let Ok(health) = ask().await {
            let group = health.as_map().and_then(|health| health.get_atom("group"));
            let takes_part = group.is_some_and(|group| {
                let tag = group.as_tuple().and_then(<[Term]>::first);
                !group.is_atom("none") && !tag.is_some_and(|tag| tag.is_atom("stopped"))
            });
            if !takes_part {
                return;
            }
            tokio::time::sleep(LEAVE_POLL).await;
        }
    }

    /// Asks the process of a cluster whether this node has left it.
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
        let name = |text: &str| NodeName::parse(text).map_err(ClusterError::Name);
        let ClusterConfig {
            cluster,
            join,
            process,
            metadata,
            evict,
            timing,
            registry: limits,
            voters,
            #[cfg(feature = "store")]
            data_dir,
            leadership: pace,
            replace_after,
        } = config;
        #[cfg(not(feature = "store"))]
        let data_dir: Option<std::convert::Infallible> = None;
        let verdict_time = std_duration(limits.resolve_timeout);
        let own = name(self.name().as_str())?;
        let join: Vec<NodeName> = join
            .iter()
            .map(|node| name(node))
            .collect::<Result<_, _>>()?;
        let dials = Dials::joining(join.iter().filter_map(|node| Atom::new(node.as_str()).ok()));
        let registered = Atom::new(&process)
            .map_err(|error| ClusterError::Process(SpawnError::Invalid(error.to_string())))?;
        let process = self.spawn_driver(&registered).await;
        let process = process.map_err(ClusterError::Process)?;
        let voters = match voters {
            Voters::None if data_dir.is_some() => return Err(ClusterError::NothingToKeep),
            Voters::None => None,
            Voters::Named(nodes) => {
                let nodes = nodes
                    .iter()
                    .map(|node| name(node))
                    .collect::<Result<_, _>>()?;
                Some(group::Voters::Named(nodes))
            }
            Voters::Expect(count) => Some(group::Voters::Expect(count)),
        };
        let takes_part = voters.is_some();
        let upkeep = group::Upkeep {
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
        let leadership = voters.map(|voters| group::Config {
            member,
            voters,
            timing: pace,
            stored,
        });
        let mut core = Cluster::new(Config {
            // Pids are numbered, so a later process of this node has a greater incarnation.
            incarnation: u64::from(process.pid().serial) << 32 | u64::from(process.pid().id),
            cluster,
            join,
            seed: rand::random(),
            metadata,
            evict,
            timing,
            registry: limits,
            leadership,
            upkeep,
            ..Config::new(own, self.creation(), Kind::Rust)
        })
        .map_err(ClusterError::Config)?;

        let (members, watched) = watch::channel(Arc::from([]));
        let vitals = SharedVitals::new(Vitals::of(&core));
        let events = Publisher::new(MAX_EVENTS);
        let (requests, asked) = mpsc::channel(MAX_REQUESTS);
        let registry_events = Publisher::new(MAX_REGISTRY_EVENTS);
        let leaders = Publisher::new(MAX_LEADER_CHANGES);
        let leadership = leadership::Shared {
            node: self.clone(),
            takes_part,
            replica: Arc::default(),
            requests: requests.clone(),
            clock: Clock::start(),
            leaders: leaders.subscriptions(),
            next_watch: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
        };
        let registry = Shared {
            node: self.clone(),
            table: self.extension::<Tables>().begin(&registered),
            requests: requests.clone(),
            events: registry_events.subscriptions(),
            resolvers: Resolvers::default(),
            scope: DEFAULT_SCOPE.into(),
            members: watched.clone(),
            hide_suspects: false,
            leadership: leadership.clone(),
        };
        let handle = ClusterHandle {
            members: watched,
            vitals: vitals.clone(),
            events: events.subscriptions(),
            requests,
            registry: registry.clone(),
            leadership: leadership.clone(),
            process: registered.clone(),
            leaving: watch::Sender::new(false),
        };
        let contacts = ContactFeed::start(self, &mut core, leadership.clock.now());
        let mut driver = Driver {
            node: self.clone(),
            registered,
            core,
            members: Members::new(members),
            vitals,
            event_subscribers: EventSubscribers::new(events, leaders),
            observations: Observations::default(),
            calls: Calls::default(),
            dials,
            contacts,
            hosts: Hosts::default(),
            registry,
            registry_events,
            watched: Watched::default(),
            verdicts: Verdicts::default(),
            verdict_time,
            lists: Lists::default(),
            atoms: Atoms::default(),
            writer,
            leadership,
            watches: Watches::default(),
        };
        process.monitor_nodes();
        let up = |visible| move |node| NodeEvent::Up { node, visible };
        let visible = self.nodes().into_iter().map(up(true));
        let hidden = self.hidden_nodes().into_iter().map(up(false));
        let connected = visible
            .chain(hidden)
            .flat_map(|event| connection_events(event, self));
        driver.step(connected.chain([Event::Woke]), &process);
        self.serve(process, |process| async move {
            driver.run(process, asked).await;
            Ok(())
        });
        Ok(handle)
    }
}
