//! One node's role in the cluster's Raft group: the Raft engine, the state machine, and requests
//! from local processes.
//!
//! Every node configured for the Raft group replicates the state machine, as a voter or as a
//! learner. Stale reads, watches and events are therefore local. Linearizable reads and writes go
//! to the leader through [`Group`], which locates the leader, retries lost messages, and replies to
//! each call exactly once.
//!
//! # Sessions
//!
//! A node has one session (dissertation, 6.3), opened on first use and kept alive while the node
//! uses it. All claims of local processes belong to that session. They are released when the
//! process exits ([`Group::exited`]) or, if the node fails, when the session expires. A node
//! measures its session from the time it *sent* the last keepalive, and the state machine from a
//! later time. A holder therefore learns that it lost a claim before any other process can acquire
//! it ([`Report::Lost`]).
//!
//! # Bootstrap
//!
//! A Raft group is bootstrapped once. With [`Voters::Named`], the voter with the lowest name
//! contacts all others, and bootstraps once each has confirmed that it knows of no other Raft
//! group. With [`Voters::Expect`], the waiting node with the lowest name does the same with the
//! first nodes that it sees. Each node persists its promise before sending it and has only one
//! outstanding, so two bootstraps that share a member cannot both succeed.
//!
//! A Raft group is never bootstrapped again automatically. A node that lost its disk, or has none,
//! returns with a new [`MemberId`], which replaces the old one once it has caught up.

mod announcement;
mod claims;
mod codec;
mod command;
mod config;
mod copy;
mod effects;
mod expiry;
mod force;
mod founding;
mod graceful_leave;
mod hold;
mod jobs;
mod last_reported;
mod leading;
mod message;
mod orders;
mod peers;
mod readiness;
mod reads;
mod reconfiguration;
mod report;
mod requests;
mod roster;
mod seats;
mod session;
mod snapshots;
mod succession;
#[cfg(test)]
mod tests;
mod writes;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::consensus::Consensus;
use super::entry::{MemberId, PersistToken, RaftTerm};
use super::mutation::{Mutation, Switched};
use super::replica::Replica;
use super::restored::Restored;
use super::settings::Settings;
use crate::command::CallId;
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::random::Random;
use crate::ready::Ready;
use crate::time::{Duration, Instant};
use crate::timers::Timers;
use claims::Claims;
use copy::MachineCopy;
use founding::Stage;
use graceful_leave::GracefulLeave;
use jobs::{JobId, Jobs};
use last_reported::LastReported;
use leading::LeaderClock;
use message::{Envelope, Message};
use orders::Orders;
use peers::Peers;
use readiness::Progress;
use reads::Reads;
use reconfiguration::Reconfiguration;
use session::Session;
use snapshots::Logged;
use writes::{Purpose, Writes};

#[allow(deprecated)]
pub use crate::action::Output;
pub use command::{Answer, Command, Holding, MAX_LIST, Read, Request, Standing};
pub use config::{Config, ConfigError, Founding, Stored, Timing, Upkeep, Voters};
pub(crate) use expiry::holder_node;
pub(crate) use hold::{Announced, Hold};
pub use readiness::Readiness;
pub use report::{Condition, Disk, Led, Lost, Missing, Report, Row, Stopped};

/// Prefix that distinguishes Raft group messages from membership and registry messages.
pub(crate) const PREFIX: [u8; 2] = [1, 32];

/// Timer events.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Announce this node to the others.
    Announce,
    /// Time out a call.
    Job(JobId),
    /// Time out a read.
    Read(u64),
    /// Retransmit messages to the leader.
    Repeat,
    /// Keep the session alive.
    KeepAlive,
    /// Expire claims by the local clock.
    Expiry,
    /// Advance the state machine's clock to its next deadline.
    Tick,
    /// On the leader, check whether a membership change is due.
    Reconfigure,
    /// Check whether the graceful leave is complete.
    Leave,
    /// Check whether this node is ready.
    Settle,
}

/// One node's role in the cluster's Raft group. Like the rest of this crate, it performs no I/O and
/// reads no clock.
#[derive(Debug)]
#[doc(alias = "raft")]
pub struct Group {
    node: NodeName,
    member: MemberId,
    cluster: u64,
    voters: Voters,
    timing: Timing,
    random: Random,
    /// The latest time seen.
    now: Instant,
    /// True until the first call supplies the time.
    fresh: bool,
    /// Set during a graceful leave, when the node starts no new work.
    graceful_leave: Option<GracefulLeave>,
    upkeep: Upkeep,
    /// Whether this node should request the vote that it gave up on leaving or lost with its
    /// in-memory state.
    wants_vote: bool,
    /// When the voter count dropped below the expected number.
    vacant: Option<Instant>,
    readiness: Progress,
    /// Why the node stopped participating.
    stopped: Option<Stopped>,
    /// Maximum number of members.
    room: usize,
    /// The member limit, if the Raft group is too full to admit this node.
    full: Option<usize>,
    /// When this node started waiting for a Raft group.
    waits: Instant,
    stored: Stored,
    stage: Stage,
    hold: Hold,
    /// Names and creations of the nodes that lost claims with their sessions.
    expired: BTreeSet<(NodeName, u32)>,
    peers: Peers,
    timers: Timers<Timer>,
    writes: Writes,
    engine: Option<Replica>,
    copy: MachineCopy,
    session: Session,
    jobs: Jobs,
    claims: Claims,
    reads: Reads,
    orders: Orders,
    clock: LeaderClock,
    changes: Reconfiguration,
    logged: Logged,
    /// A forced bootstrap that is being persisted: the pending call and the initial state.
    forced: Option<(CallId, Restored)>,
    last_reported: LastReported,
    /// Pending effects for the driver.
    ready: Ready,
    switched: Switched,
}

impl Group {
    /// Creates the Raft member for `node` in `cluster` from its persisted state. `seed` drives
    /// random choices, and must differ between nodes.
    ///
    /// # Errors
    ///
    /// See [`ConfigError`]. The node must not join the Raft group.
    pub fn new(
        node: NodeName,
        cluster: &str,
        seed: u64,
        config: Config,
    ) -> Result<Self, ConfigError> {
        let Config {
            member,
            voters,
            timing,
            stored,
        } = config;
        let voters = founding::check(voters).map_err(|count| ConfigError::Voters { count })?;
        let mut random = Random::from_seed(seed ^ member.0.rotate_left(32));
        let founding = match &stored.founding {
            Some(founding) => founding.configuration.clone(),
            None => super::Configuration::new([member], []).unwrap_or_default(),
        };
        // The engine starts once the time is known. This trial run detects corrupt state early.
        let settings = settings(member, 0, random.bits(), timing);
        Replica::new(Instant::ZERO, settings, founding, stored.restored.clone())
            .map_err(ConfigError::Restore)?;
        Ok(Self {
            cluster: number_of(cluster),
            node,
            member,
            voters,
            timing,
            random,
            now: Instant::ZERO,
            fresh: true,
            graceful_leave: None,
            upkeep: Upkeep::default(),
            wants_vote: false,
            vacant: None,
            readiness: Progress::default(),
            stopped: None,
            room: super::MAX_MEMBERS,
            full: None,
            waits: Instant::ZERO,
            stored,
            stage: Stage::Seeking,
            hold: Hold::None,
            expired: BTreeSet::new(),
            peers: Peers::default(),
            timers: Timers::new(),
            writes: Writes::default(),
            engine: None,
            copy: MachineCopy::new(),
            session: Session::new(timing.session),
            jobs: Jobs::default(),
            claims: Claims::default(),
            reads: Reads::default(),
            orders: Orders::default(),
            clock: LeaderClock::default(),
            changes: Reconfiguration::default(),
            logged: Logged::default(),
            forced: None,
            last_reported: LastReported::default(),
            ready: Ready::default(),
            switched: Switched::NONE,
        })
    }

    /// Disables a rule from now on, for mutation testing.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub fn switch_off(&mut self, mutation: super::Mutation) {
        self.switched = Switched(Some(mutation));
        self.copy.machine.switch(self.switched);
    }

    /// Handles a Raft group message from another node.
    pub fn received(&mut self, now: Instant, from: &NodeName, bytes: &[u8]) {
        if !self.begin(now) || *from == self.node {
            return;
        }
        match codec::decode(bytes) {
            Ok(envelope) if envelope.cluster == self.cluster => {
                if self.meet(from) {
                    // A message may arrive before the connection event.
                    self.greet(from);
                    self.hear(from, envelope.message);
                }
            }
            Ok(_) => {}
            Err(error) => self.ignore(from, error.to_string()),
        }
        self.settle();
    }

    /// Records that a Tiebeam node is connected. Idempotent.
    pub fn up(&mut self, now: Instant, node: &NodeName) {
        if !self.begin(now) || *node == self.node {
            return;
        }
        if self.meet(node) {
            self.greet(node);
        }
        self.settle();
    }

    /// Records a new connection. The node is marked as up only if it is a known peer.
    pub fn connected(&mut self, now: Instant, node: &NodeName) {
        if self.peers.get(node).is_some() {
            self.up(now, node);
        }
    }

    /// Records that a node is down or disconnected. If it was the leader, other members may
    /// campaign immediately ([`Consensus::forget_leader`]).
    pub fn down(&mut self, now: Instant, node: &NodeName) {
        if !self.begin(now) {
            return;
        }
        self.peers.left(node, self.now);
        let leader = self.leader().filter(|(_, leader)| leader == node);
        if let (Some((member, _)), Some(engine)) = (leader, &mut self.engine) {
            engine.forget_leader(now, member);
        }
        self.settle();
    }

    /// Records that a node is leaving the cluster. It participates until its connection closes, so
    /// that a leader can transfer leadership first.
    pub fn left(&mut self, now: Instant, node: &NodeName) {
        if self.begin(now) {
            self.peers.left(node, self.now);
            self.settle();
        }
    }

    /// Handles a request from a local process.
    pub fn asked(&mut self, now: Instant, call: CallId, request: Request) {
        if !self.begin(now) || self.leaving() {
            return self.answer(call, Answer::Stopped);
        }
        if let Some(limit) = self.full {
            return self.answer(call, Answer::NoReplica { limit });
        }
        let until = self.now + request.timeout;
        match request.command {
            Command::Get { .. } | Command::List { .. } | Command::Holder { .. } => {
                self.ask_read(call, until, request.command);
            }
            Command::Watch { watch, prefix } => {
                let answer = if self.copy.watches.insert(watch, prefix) {
                    Answer::Done(self.copy.applied)
                } else {
                    Answer::Busy {
                        limit: super::machine::MAX_WATCHES,
                    }
                };
                self.answer(call, answer);
            }
            Command::Unwatch { watch } => {
                self.copy.watches.remove(watch);
                self.answer(call, Answer::Done(self.copy.applied));
            }
            Command::Members => {
                let answer = Answer::Members(self.standings());
                self.answer(call, answer);
            }
            command => self.ask_write(call, until, command),
        }
        self.settle();
    }

    /// Handles the exit of a local process: releases its claims and cancels its requests.
    pub fn exited(&mut self, now: Instant, pid: &Arc<[u8]>) {
        if self.begin(now) {
            self.give_back_all(pid);
            self.settle();
        }
    }

    /// Confirms that all writes up to and including `token` are durable.
    pub fn persisted(&mut self, now: Instant, token: PersistToken) {
        if !self.begin(now) {
            return;
        }
        while let Some(purpose) = self.writes.written(token) {
            match (purpose, &mut self.engine) {
                (Purpose::Founding(group, agreed), _) => self.saved(group, agreed),
                (Purpose::Engine(token), Some(engine)) => engine.persisted(now, token),
                (Purpose::Engine(_), None) => {}
            }
        }
        self.settle();
    }

    /// Stops this member after a failed write. It never acknowledged unpersisted data to another
    /// node.
    pub fn failed(&mut self, now: Instant, why: &str) {
        if self.begin(now) {
            self.stop(Stopped::Disk(why.into()));
        }
    }

    /// Handles everything that is due at `now`.
    pub fn wake(&mut self, now: Instant) {
        if !self.begin(now) {
            return;
        }
        if let Some(engine) = &mut self.engine
            && engine.deadline() <= now
        {
            engine.wake(now);
            self.drive();
        }
        while let Some(timer) = self.timers.take_due(self.now) {
            match timer {
                Timer::Announce => {
                    self.seek();
                    self.announce_to_all();
                    self.claim_seat();
                }
                Timer::Job(job) => self.time_out(job),
                Timer::Read(read) => self.time_out_read(read),
                Timer::Repeat => self.repeat(),
                Timer::KeepAlive => self.keep_alive(),
                Timer::Expiry => self.expire(),
                Timer::Tick => self.tick(),
                Timer::Reconfigure => self.reconfigure(),
                Timer::Leave => self.leave_if_done(),
                Timer::Settle => self.check_readiness(),
            }
        }
        self.settle();
    }

    /// When [`Group::wake`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        if self.stopped.is_some() {
            return None;
        }
        if self.fresh {
            return Some(Instant::ZERO);
        }
        let engine = self.engine.as_ref().map(Consensus::deadline);
        [engine, self.timers.next()].into_iter().flatten().min()
    }

    /// Takes the pending effects. Call this after every event, or after a batch of simultaneous
    /// events.
    #[must_use = "the driver must perform these effects"]
    pub fn ready(&mut self) -> Ready {
        core::mem::take(&mut self.ready)
    }

    /// Appends the pending effects to `ready`. Most events produce none.
    pub(crate) fn pass_on(&mut self, ready: &mut Ready) {
        if !self.ready.is_empty() {
            ready.append(self.ready());
        }
    }

    /// Encodes this node's copy of the keys; `None` if it has no copy.
    pub(crate) fn export(&self) -> Option<Vec<u8>> {
        let has_copy = self.copy.applied > 0 && self.stopped.is_none();
        has_copy.then(|| super::backup::encode(self.copy.machine.store()))
    }

    /// Whether the node has stopped or left, after which all calls are ignored.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Returns this node's current Raft group health.
    pub fn condition(&self) -> Condition {
        if let Some(why) = &self.stopped {
            Condition::Stopped(why.clone())
        } else if let Some(missing) = self.missing() {
            Condition::Unfounded(missing)
        } else if let Some(limit) = self.full {
            Condition::NoReplica { limit }
        } else if self.peers.any_foreign() {
            Condition::Foreign(self.peers.foreign())
        } else if self.last_reported.is_led() {
            Condition::Led
        } else {
            Condition::Leaderless
        }
    }

    /// Returns whether this node is still participating. The first call starts it from its
    /// persisted state.
    fn begin(&mut self, now: Instant) -> bool {
        self.now = self.now.max(now);
        if self.stopped.is_some() {
            return false;
        }
        if core::mem::replace(&mut self.fresh, false) {
            self.waits = self.now;
            let stored = core::mem::take(&mut self.stored);
            match stored.founding {
                Some(founding) if founding.agreed => self.open(founding, stored.restored),
                Some(founding) => {
                    self.stage = Stage::Promised {
                        founding,
                        saved: true,
                        promises: Default::default(),
                    };
                }
                None => {}
            }
            self.seek();
            self.announce_to_all();
        }
        true
    }

    /// Starts the engine, once the bootstrap record is persisted.
    fn open(&mut self, founding: Founding, restored: Restored) {
        let settings = settings(self.member, founding.group, self.random.bits(), self.timing);
        #[cfg(feature = "mutants")]
        let settings = Settings {
            mutation: self.switched.0,
            ..settings
        };
        let configuration = founding.configuration.clone();
        match Replica::new(self.now, settings, configuration, restored) {
            Ok(engine) => {
                self.stage = Stage::Founded(founding);
                self.engine = Some(engine);
                self.tell_members();
                self.note_seated();
                self.tell_lost();
                self.begin_joining();
            }
            Err(error) => self.stop(Stopped::Disk(error.to_string())),
        }
    }

    fn hear(&mut self, from: &NodeName, message: Message) {
        match message {
            Message::Announce(announce) => self.on_announce(from, announce),
            Message::Ask(founding) => self.on_ask(from, founding),
            Message::Promise { group } => self.on_promise(from, group),
            Message::Withdraw { group } => self.on_withdraw(from, group),
            // Addressed to a former member ID of this node, or to another Raft group.
            Message::Packet { group, to, .. }
                if self.group() != Some(group) || to != self.member => {}
            Message::Packet { bytes, .. } => {
                if let Some(engine) = &mut self.engine
                    && let Err(error) = engine.receive(self.now, &bytes)
                {
                    self.ignore(from, error.to_string());
                }
            }
            Message::Propose {
                group,
                attempt,
                command,
            } => self.on_propose(from, group, attempt, &command),
            Message::Declined {
                session,
                number,
                attempt,
            } => self.on_declined(session, number, attempt),
            Message::ReadIndex { group, id } => self.on_read_index(from, group, id),
            Message::ReadAt { id, index } => self.on_read_at(id, index),
            Message::Order {
                group,
                id,
                term,
                order,
            } => self.on_order(from, group, id, term, order),
            Message::Ordered { id, outcome } => self.on_ordered(id, outcome),
            Message::Full { group, limit } => self.on_full(group, limit),
        }
    }

    /// Adds a node to the peer table. Returns false if the table is full. Members that are down are
    /// never evicted, because the leader tracks their downtime.
    fn meet(&mut self, node: &NodeName) -> bool {
        let configuration = self.engine.as_ref().map(Replica::configuration);
        self.peers.meet(node, |node| {
            configuration.is_some_and(|configuration| configuration.member_on(node).is_some())
        })
    }

    /// Announces this node to a newly connected peer.
    fn greet(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.gone) = (true, None);
            self.announce(node);
        }
    }

    /// Performs the engine's effects and their consequences until no work remains.
    fn settle(&mut self) {
        self.drive();
        while self.stopped.is_none() && self.send_requests() {
            self.drive();
        }
        if self.stopped.is_some() {
            return;
        }
        // Report the lease first, so that it is visible to any observer of the new leader.
        let lease = self
            .last_reported
            .lease(self.lease(), self.timing.heartbeat);
        self.ready.reports.extend(lease);
        let leader = self.led().and_then(|led| self.last_reported.leader(led));
        self.ready.reports.extend(leader);
        self.leave_if_done();
        self.tell_readiness();
        self.tell_condition();
    }

    /// This node's leader lease, unless it has expired or was given up.
    fn lease(&self) -> Option<(RaftTerm, Instant)> {
        let lease = self.engine.as_ref()?.lease(self.now);
        let (term, until) = lease.filter(|&(_, until)| until > self.now && !self.leaving())?;
        Some((term, self.told_until(until)))
    }

    /// The lease expiry to report. Only mutants alter it.
    fn told_until(&self, until: Instant) -> Instant {
        if self.switched.off(Mutation::LeaseToldTooLong) {
            until + Duration::from_millis(400)
        } else if self.switched.off(Mutation::LeaseWithoutEnd) {
            Instant::from_micros(u64::MAX)
        } else {
            until
        }
    }

    fn tell_condition(&mut self) {
        let condition = self.condition();
        let report = self
            .last_reported
            .condition(self.now, self.waits, condition);
        self.ready.reports.extend(report);
    }

    fn send(&mut self, to: &NodeName, message: Message) {
        let bytes = codec::encode(&Envelope {
            cluster: self.cluster,
            message,
        });
        self.ready.messages.push((to.clone(), bytes));
    }

    fn answer(&mut self, call: CallId, answer: Answer) {
        self.ready
            .answers
            .push((call, crate::Answer::Leadership(answer)));
    }

    /// Reports an ignored message. The sender may retry forever, so a repeated reason is reported
    /// only once.
    fn ignore(&mut self, from: &NodeName, why: String) {
        if !(self.meet(from) && self.peers.ignores(from, &why)) {
            return;
        }
        let from = from.clone();
        let why = Why::MalformedPacket(why);
        self.ready.notices.push(Notice::Ignored { from, why });
    }

    /// Stops participating in the Raft group.
    fn stop(&mut self, why: Stopped) {
        if self.stopped.is_some() {
            return;
        }
        self.stopped = Some(why.clone());
        self.answer_all();
        self.lose_all();
        let lease = self.last_reported.lease(None, self.timing.heartbeat);
        self.ready.reports.extend(lease);
        self.engine = None;
        self.timers.clear();
        self.ready.reports.push(Report::Stopped(why));
        self.tell_condition();
    }
}

fn settings(me: MemberId, group: u64, seed: u64, timing: Timing) -> Settings {
    Settings {
        heartbeat: timing.heartbeat,
        election: timing.election,
        ..Settings::lan(me, group, seed)
    }
}

/// Hashes the cluster name (FNV-1a), which keeps the Raft groups of two clusters on one network
/// apart.
fn number_of(cluster: &str) -> u64 {
    cluster.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
