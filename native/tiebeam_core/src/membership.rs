//! Cluster membership and failure detection (SWIM: Das, Gupta and Motivala, 2002; Lifeguard:
//! Dadgar, Phillips and Currey, 2017).
//!
//! Each member probes one peer per protocol period, directly and then indirectly (`probe`,
//! `indirect_probe`). An unresponsive member is suspected (`suspicion`), and declared dead unless
//! it refutes in time (`verdict`). An *update* is one node's statement about a member. Updates are
//! piggybacked on all small messages (`gossip`), and a periodic push-pull sync repairs what gossip
//! missed (`sync`).
//!
//! `merge` defines the precedence of updates, and `update` applies them. `refute` handles updates
//! about this node, and `conflict` those about another instance of a node name. `hello` handles
//! connections and incoming messages, and `disconnect` checks whether a disconnected node has died.
//! Guardians probe plain nodes, which do not run Tiebeam (`observe`). `health` and `stall` detect
//! when this node is slow.
//!
//! `this_node` holds the local member's state, and `peers` the table of other nodes. `message`
//! defines the messages between cores, and `message/codec` their wire format.
//!
//! ```text
//!            hello, welcome,          failed probe               not refuted
//!                update             ───────────────►               in time
//! (unknown) ────────────────► alive                  suspect ─────────────────► dead
//!  sent hellos until           │ ▲  ◄───────────────   │ ▲                        │
//!  it replies            leave │ │ higher incarnation  └─┘ contested: waits       │
//!                              ▼ │                         for a disconnect       │
//!                           left─┴──────────── higher incarnation ────────────────┘
//! ```

mod broadcast;
mod conflict;
mod counts;
mod disconnect;
mod gossip;
mod health;
mod hello;
mod indirect_probe;
mod member;
mod merge;
pub(crate) mod message;
pub(crate) mod mutation;
mod observe;
mod peer;
mod peers;
mod probe;
mod reachability;
mod refute;
mod scale;
mod stall;
mod suspicion;
mod sync;
mod this_node;
mod update;
mod verdict;

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::command::Answer;
use crate::config::{Config, Timing};
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::membership::mutation::Mutation;
use crate::notice::Notice;
use crate::random::Random;
use crate::ready::Ready;
use crate::time::{Duration, Instant};
use crate::timers::Timers;

use gossip::Gossip;
use health::LocalHealth;
use peer::Peer;
use peers::Peers;
use probe::Probes;
use stall::Stalls;
use sync::Tables;
use this_node::ThisNode;

pub use health::{Health, MAX_HEALTH_MULTIPLIER, Metrics};
pub use member::{Kind, MAX_BROADCAST_BYTES, MAX_METADATA_BYTES, Member, Status};
pub use peers::MAX_PEERS;
pub(crate) use reachability::Reach;

/// Maximum number of timers handled per step. The rest are due immediately in the next one. Keeps
/// steps short when thousands of connections close together.
const MAX_DUE_PER_STEP: usize = 64;

/// The state of the membership protocol on this node.
#[derive(Debug)]
pub(crate) struct Membership {
    timing: Timing,
    evict: bool,
    mutation: Option<Mutation>,
    random: Random,
    me: ThisNode,
    peers: Peers,
    timers: Timers<Timer>,
    probes: Probes,
    gossip: Gossip,
    tables: Tables,
    health: LocalHealth,
    stalls: Stalls,
    metrics: Metrics,
    /// Silent suspects whose verdict was contested in this step.
    timed_out: Vec<NodeName>,
    /// A warning that the driver has yet to log, and the earliest time for the next.
    pub(crate) warning: Option<Diagnostic>,
    next_warning: Instant,
}

/// A membership timer. Timers with equal deadlines fire in variant order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Fail a probe that got no ack within its period.
    ProbeEnd(u64),
    /// Start the next protocol period.
    Probe,
    /// Send indirect probes.
    Indirect(u64),
    /// Send a nack for an indirect probe whose target has not replied yet.
    Nack(u64),
    /// Probe a plain node.
    Observe(NodeName),
    /// Send a final ping to a suspect.
    LastCall(NodeName),
    /// A suspicion timed out.
    Verdict(NodeName),
    /// The known instance of a contested node name did not reply to its challenge.
    Challenge(NodeName),
    /// Send a round of gossip.
    Gossip,
    /// Run a push-pull sync with the next member.
    Sync,
    /// Send the next table chunks.
    Tables,
    /// Send a hello to a node that has not replied.
    Hello(NodeName),
    /// Retry a host check that timed out.
    CheckHost(NodeName),
    /// Drop a member that is dead or has left.
    Forget(NodeName),
}

impl Membership {
    pub(crate) fn new(config: Config) -> Self {
        #[cfg(feature = "mutants")]
        let mutation = config.mutation;
        #[cfg(not(feature = "mutants"))]
        let mutation = None;
        let seeds = config.join.into_iter();
        let peers = Peers::new(seeds.filter(|name| *name != config.node));
        let mut random = Random::from_seed(config.seed);
        // A restarted core within one creation has a higher incarnation, so it uses different
        // sequence numbers.
        let first = (random.bits() >> 16).wrapping_add(config.incarnation << 20);
        let me = Member {
            node: config.node,
            creation: config.creation,
            incarnation: config.incarnation,
            kind: config.kind,
            status: Status::Alive,
            metadata: Arc::from(config.metadata),
            round_trip: None,
        };
        Self {
            timing: config.timing,
            evict: config.evict,
            mutation,
            random,
            me: ThisNode::new(me, config.cluster),
            peers,
            timers: Timers::new(),
            probes: Probes::new(first),
            gossip: Gossip::new(first),
            tables: Tables::new(),
            health: LocalHealth::new(),
            stalls: Stalls::default(),
            metrics: Metrics::default(),
            timed_out: Vec::new(),
            warning: None,
            next_warning: Instant::ZERO,
        }
    }

    /// Starts the protocol in the first step, when the time is known.
    pub(crate) fn start(&mut self, now: Instant, ready: &mut Ready) {
        ready.notices.push(Notice::Up(self.me.member.clone()));
        for (name, _) in self.peers.iter() {
            self.timers.set(Timer::Hello(name.clone()), now);
        }
        // A random offset desynchronizes nodes that start together.
        let stagger = self.random.below(self.timing.probe_interval.as_micros());
        let at = now + crate::time::Duration::from_micros(stagger);
        self.timers.set(Timer::Probe, at);
        self.schedule_sync(now);
    }

    /// Fires the timers that are due at `now`.
    pub(crate) fn wake(&mut self, now: Instant, ready: &mut Ready) {
        for _ in 0..MAX_DUE_PER_STEP {
            match self.timers.take_due(now) {
                None => break,
                Some(Timer::ProbeEnd(number)) => self.on_probe_timeout(now, number, ready),
                Some(Timer::Probe) => self.probe_next(now, ready),
                Some(Timer::Indirect(number)) => self.probe_indirectly(now, number, ready),
                Some(Timer::Nack(number)) => self.nack(now, number, ready),
                Some(Timer::Observe(name)) => self.observe(now, name, ready),
                Some(Timer::LastCall(name)) => self.last_call(now, name, ready),
                Some(Timer::Verdict(name)) => self.verdict(now, name, ready),
                Some(Timer::Challenge(name)) => self.unanswered(now, &name, ready),
                Some(Timer::Gossip) => self.gossip(now, ready),
                Some(Timer::Sync) => self.sync(now, ready),
                Some(Timer::Tables) => self.send_tables(now, ready),
                Some(Timer::Hello(name)) => self.on_hello_timer(now, name, ready),
                Some(Timer::CheckHost(name)) => self.retry_host_check(name, ready),
                Some(Timer::Forget(name)) => self.forget(&name, ready),
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Replaces this node's metadata.
    pub(crate) fn set_metadata(
        &mut self,
        now: Instant,
        metadata: Vec<u8>,
        ready: &mut Ready,
    ) -> Answer {
        if metadata.len() > MAX_METADATA_BYTES {
            return Answer::TooLong {
                bytes: metadata.len(),
                limit: MAX_METADATA_BYTES,
            };
        }
        if self.me.set_metadata(metadata) {
            self.spread(now, self.me.update());
            ready.notices.push(Notice::Updated(self.me.member.clone()));
        }
        Answer::Done
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.me.cluster
    }

    pub(crate) fn me(&self) -> &Member {
        &self.me.member
    }

    pub(crate) fn health(&self) -> Health {
        Health {
            multiplier: self.health.multiplier(),
            stalls: self.stalls.count(),
            minority: self.peers.minority(),
        }
    }

    pub(crate) fn metrics(&self) -> Metrics {
        Metrics {
            queued: self.gossip.updates.len() as u64,
            ..self.metrics
        }
    }

    /// Counts a received message, valid or not.
    pub(crate) fn metered(&mut self, bytes: usize) {
        self.metrics.received += 1;
        self.metrics.received_bytes += bytes as u64;
    }

    /// All members, including this node, sorted by name.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        let me = &self.me.member.node;
        let before = self.peers.before(me);
        let successors = self.peers.after(me);
        before
            .filter_map(|(_, peer)| peer.member.as_ref())
            .chain(core::iter::once(&self.me.member))
            .chain(successors.filter_map(|(_, peer)| peer.member.as_ref()))
    }

    /// Whether this mutation is active in a test.
    fn has_mutation(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Changes this node's health multiplier by `delta`.
    fn adjust_health(&mut self, delta: i32, ready: &mut Ready) {
        if !self.has_mutation(Mutation::NoLocalHealth) && self.health.change(delta) {
            ready.notices.push(Notice::Health {
                multiplier: self.health.multiplier(),
            });
        }
    }

    /// Picks up to `count` random members that run Tiebeam and satisfy `fits`.
    fn pick(&mut self, count: usize, fits: impl Fn(&Peer) -> bool) -> Vec<NodeName> {
        self.probes.pick(&mut self.random, count, |name| {
            self.peers.get(name).is_some_and(&fits)
        })
    }

    fn forget(&mut self, name: &NodeName, ready: &mut Ready) {
        let Some((member, removed)) = self.peers.forget(name) else {
            return;
        };
        ready.notices.extend(member.map(Notice::Forgotten));
        self.probes.drop_member(name);
        self.timers.cancel(&Timer::Observe(name.clone()));
        self.timers.cancel(&Timer::CheckHost(name.clone()));
        if removed {
            self.timers.cancel(&Timer::Hello(name.clone()));
        }
    }

    /// Drops one absent node if the table is full. Returns `false` if all are connected, members or
    /// seeds.
    fn ensure_capacity(&mut self, ready: &mut Ready) -> bool {
        if !self.peers.is_full() {
            return true;
        }
        let disconnected = self
            .peers
            .iter()
            .find(|(_, peer)| peer.link.is_none() && !peer.seed && peer.live_member().is_none());
        let Some(name) = disconnected.map(|(name, _)| name.clone()) else {
            return false;
        };
        self.timers.cancel(&Timer::Forget(name.clone()));
        self.forget(&name, ready);
        true
    }

    /// Reports at most one warning a minute, because every message from a peer can cause one.
    fn warn(&mut self, now: Instant, warning: Diagnostic) {
        if now >= self.next_warning {
            self.warning = Some(warning);
            self.next_warning = now + Duration::from_secs(60);
        }
    }

    /// Whether the cluster is small enough to check invariants after every event.
    #[cfg(debug_assertions)]
    pub(crate) fn is_small(&self) -> bool {
        self.peers.count() <= 32
    }

    /// Panics if an invariant is violated.
    #[cfg(any(test, debug_assertions))]
    pub(crate) fn check(&self) {
        self.peers.check(&self.me.member.node);
        self.timers.check();
        self.gossip.check();
        self.probes.check();
    }
}

#[cfg(test)]
mod tests;
