//! A node's part in the group of its cluster: an engine, the machine that it feeds, and the calls of this node's
//! processes.
//!
//! Every node that is configured for it has a copy of the machine: voters by their configuration, all others as
//! learners. So reads that may be a little old, watches and events need no other node. Linearizable reads and changes
//! go to the leader, through [`Group`], which finds the leader, repeats lost messages, and answers each call once.
//!
//! # Sessions
//!
//! A node has one session (dissertation, 6.3), opened when it is first needed and kept alive while the node lives and
//! uses it. All claims of its processes belong to that session. They are given back when the process ends
//! ([`Group::exited`]) or, if the node is gone without a word, at the end of the session. A node counts its session
//! from the moment at which it *sent* the command that kept it alive, the machine from a later one: so the holder knows
//! that a claim is over before any other process can have it ([`Report::Lost`]).
//!
//! # Founding
//!
//! A group begins once. With [`Voters::Named`] the first of the names asks all of them, and founds the group when each
//! has said that it knows of no other. With [`Voters::Expect`] the first of the waiting nodes does the same with the
//! first nodes that it sees. Each node persists its promise before it gives it, and gives one at a time, so two
//! foundings that share a member cannot both happen. A group is never founded again by itself: a node that lost its
//! disk, or keeps nothing on disk, returns under another [`MemberId`], and the leader replaces its old one once the new
//! one has the log.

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

/// The first bytes of a group's messages, which distinguish them from those of the membership and the registry.
pub(crate) const PREFIX: [u8; 2] = [1, 32];

/// The events that happen at a set time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Announce this node to the others.
    Announce,
    /// End a call whose time is over.
    Job(JobId),
    /// End a read whose time is over.
    Read(u64),
    /// Repeat messages to the leader.
    Repeat,
    /// Keep the session alive.
    KeepAlive,
    /// End claims that are over by this node's clock.
    Expiry,
    /// Let time pass for the machine, whose next deadline has come.
    Tick,
    /// Check whether a change of the members is due, as the leader.
    Reconfigure,
    /// Check whether a leaving node is done.
    Leave,
    /// Check whether this node is ready.
    Settle,
}

/// A node's part in the group of its cluster. It has no clock, disk or network of its own, like all of this crate.
#[derive(Debug)]
pub struct Group {
    node: NodeName,
    member: MemberId,
    cluster: u64,
    voters: Voters,
    timing: Timing,
    random: Random,
    /// The greatest time seen.
    now: Instant,
    /// Whether no call has come yet, so that the time is not known.
    fresh: bool,
    /// Set while the node leaves: then it begins nothing new.
    graceful_leave: Option<GracefulLeave>,
    upkeep: Upkeep,
    /// Whether this node asks for its vote, which it gave up when it left or lost with its memory.
    wants_vote: bool,
    /// Since when there are fewer voters than this node expects.
    vacant: Option<Instant>,
    readiness: Progress,
    /// The reason why the node takes no part any more.
    stopped: Option<Stopped>,
    /// The most members that the group may have.
    room: usize,
    /// The limit of members, if the group is full and has no place for this node.
    full: Option<usize>,
    /// Since when this node waits for a group.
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
    /// A founding by force that is being written: the call that waits, and the state that the group begins with.
    forced: Option<(CallId, Restored)>,
    last_reported: LastReported,
    /// What the driver must do.
    ready: Ready,
    switched: Switched,
}

impl Group {
    /// Makes the part of `node` in the group of `cluster`, with its persisted state. `seed` feeds the random choices,
    /// and must differ between nodes.
    ///
    /// # Errors
    ///
    /// See [`ConfigError`]: the node must not take part.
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
        // The engine starts when the time is known. Trying it now finds a bad disk early.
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

    /// Switches a rule off from now on, for a test that must notice.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub fn switch_off(&mut self, mutation: super::Mutation) {
        self.switched = Switched(Some(mutation));
        self.copy.machine.switch(self.switched);
    }

    /// Takes bytes that came from the group of another node.
    pub fn received(&mut self, now: Instant, from: &NodeName, bytes: &[u8]) {
        if !self.begin(now) || *from == self.node {
            return;
        }
        match codec::decode(bytes) {
            Ok(envelope) if envelope.cluster == self.cluster => {
                if self.meet(from) {
                    // The bytes may come before the news of the connection.
                    self.greet(from);
                    self.hear(from, envelope.message);
                }
            }
            Ok(_) => {}
            Err(error) => self.ignore(from, error.to_string()),
        }
        self.settle();
    }

    /// Notes that a node that runs Tiebeam is connected. Repeating the call has no effect.
    pub fn up(&mut self, now: Instant, node: &NodeName) {
        if !self.begin(now) || *node == self.node {
            return;
        }
        if self.meet(node) {
            self.greet(node);
        }
        self.settle();
    }

    /// Notes a new connection to a node. Only a node that is known to take part counts as present then.
    pub fn connected(&mut self, now: Instant, node: &NodeName) {
        if self.peers.get(node).is_some() {
            self.up(now, node);
        }
    }

    /// Notes that a node, or the connection to it, is gone. If it led, other members may stand for election at once
    /// ([`Consensus::forget_leader`]).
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

    /// Notes that a node is leaving the cluster. It takes part until its connection ends: if it led, it hands over
    /// first.
    pub fn left(&mut self, now: Instant, node: &NodeName) {
        if self.begin(now) {
            self.peers.left(node, self.now);
            self.settle();
        }
    }

    /// Takes the request of a local process.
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

    /// Notes that a process of this node ended: its claims are given back, and its requests are forgotten.
    pub fn exited(&mut self, now: Instant, pid: &Arc<[u8]>) {
        if self.begin(now) {
            self.give_back_all(pid);
            self.settle();
        }
    }

    /// Notes that the write with this token, and all before it, are on disk.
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

    /// Stops this member, because a write failed. No other node ever heard of data that was not on disk.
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

    /// Takes what the driver must do. Call it after every event, or after several of one moment.
    #[must_use = "a group does nothing by itself"]
    pub fn ready(&mut self) -> Ready {
        core::mem::take(&mut self.ready)
    }

    /// Adds what the driver must do to `ready`. Most events leave the group nothing to say.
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

    /// Whether the node has stopped or left. Then every later call is ignored.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// The present condition of this node's part in the group.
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

    /// Returns whether this node takes part. The first call starts the node with its persisted state.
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

    /// Starts the engine, once the founding of the group is on disk.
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
            Message::Packet { group, to, .. }
                if self.group() != Some(group) || to != self.member => {} // For an earlier life of this node, or for another group.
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

    /// Gets to know a node. Returns false if too many others are here. A member that is away is not forgotten: the
    /// leader knows since when it is gone.
    fn meet(&mut self, node: &NodeName) -> bool {
        let configuration = self.engine.as_ref().map(Replica::configuration);
        self.peers.meet(node, |node| {
            configuration.is_some_and(|configuration| configuration.member_on(node).is_some())
        })
    }

    /// Announces this node to one that has just come.
    fn greet(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node).filter(|peer| !peer.up) {
            (peer.up, peer.gone) = (true, None);
            self.announce(node);
        }
    }

    /// Carries out the engine's effects and their consequences, until nothing is left to do now.
    fn settle(&mut self) {
        self.drive();
        while self.stopped.is_none() && self.send_requests() {
            self.drive();
        }
        if self.stopped.is_some() {
            return;
        }
        // The lease comes first, so that one who hears of a leader finds its lease.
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

    /// The lease of this node, unless it is over or given up.
    fn lease(&self) -> Option<(RaftTerm, Instant)> {
        let lease = self.engine.as_ref()?.lease(self.now);
        let (term, until) = lease.filter(|&(_, until)| until > self.now && !self.leaving())?;
        Some((term, self.told_until(until)))
    }

    /// The end of the lease as it is reported. Only mutants change it.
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

    /// Reports that a message is of no use. Its sender may repeat it for ever, so the same reason is reported once.
    fn ignore(&mut self, from: &NodeName, why: String) {
        if !(self.meet(from) && self.peers.ignores(from, &why)) {
            return;
        }
        let from = from.clone();
        let why = Why::MalformedPacket(why);
        self.ready.notices.push(Notice::Ignored { from, why });
    }

    /// Ends this node's part in the group.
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

/// The number of a cluster's name (FNV-1a): two clusters on one network do not take part in each other's groups.
fn number_of(cluster: &str) -> u64 {
    cluster.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
