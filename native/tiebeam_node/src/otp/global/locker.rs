//! The locker, which acquires the `global` lock in this partition for one session at a time.
//!
//! Both sides of a session use the same requester id, the sorted pids of both lockers, so nodes
//! that belong to both partitions grant both requests. The partition's greatest node (the
//! coordinator, `Boss` in OTP) is locked first: the locker that wins there will most likely win on
//! the others. The initiating locker also locks the peer; otherwise the two partitions could
//! deadlock. Source: `global:the_locker_message/2` and the functions after it.

use std::collections::{BTreeSet, VecDeque};

use tiebeam_core::{Duration, Instant};
use tiebeam_wire::{Atom, Pid, Term};

use super::call::MultiCall;
use super::locks::GLOBAL;
use super::machine::{Action, Actor, CallId, Machine};
use super::messages::{LockId, Message, NameServerRequest, NewNodes, NodeVersion, VERSION_VERIFY};
use crate::util::log::{debug, warn};

/// Delay before initiating a merge, for a node with no known peers.
const FIRST_DELAY: Duration = Duration::from_millis(200);

/// Base delay before initiating a merge otherwise. Grows by `DELAY_PER_NODE` for each known node,
/// up to `DELAY_MAX`.
const DELAY: Duration = Duration::from_millis(1000);
const DELAY_PER_NODE: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_millis(3000);

/// How long to hold the lock for a stalled peer before probing its name server, and the timeout of
/// that probe.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of messages queued while the locker is busy. Each peer accounts for one or two.
const MAX_QUEUED: usize = 1 << 16;

/// A node waiting to be merged.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) node: Atom,
    pub(super) locker: Pid,
    pub(super) version: i64,
    pub(super) my_tag: i64,
    pub(super) peer_tag: Term,
}

/// A message to the locker.
#[derive(Debug)]
pub(super) enum LockerMessage {
    /// A new peer to merge with.
    Peer(Peer),
    /// The session with this tag is finished or cancelled.
    Cancel {
        node: Atom,
        my_tag: Term,
        /// On success, the update to send to the partition before releasing the lock.
        finish: Option<Finish>,
    },
    /// Whether the peer's locker acquired its lock.
    LockSet {
        locker: Pid,
        set: bool,
        my_tag: Option<Term>,
    },
}

/// The result of a successful session.
#[derive(Debug)]
pub(super) struct Finish {
    /// The nodes in the partition before the merge.
    pub(super) known: Vec<NodeVersion>,
    pub(super) new_nodes: NewNodes,
}

/// The liveness check on a peer while the lock is held for it.
///
/// The peer may legitimately be slow: it waits for a dead node until the tick timeout, or resolves
/// a thousand conflicts sequentially. OTP relies on ticks alone, but a live peer with a hung name
/// server would then block registrations in the whole partition.
#[derive(Debug)]
enum Liveness {
    /// No probe is due before this deadline.
    Until(Instant),
    /// This call is probing its name server, which must reply by the deadline.
    Probing(CallId, Instant),
    /// The probe timed out, and the peer is being disconnected.
    Lost,
}

impl Liveness {
    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Until(at) | Self::Probing(_, at) => Some(*at),
            Self::Lost => None,
        }
    }
}

/// The locker's current phase.
#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Locking(Locking),
    /// This partition is locked and the peer was notified. Waiting for it to lock its own.
    AwaitingPeer {
        peer: Peer,
        id: LockId,
        nodes: BTreeSet<Atom>,
        liveness: Liveness,
    },
    /// Both partitions are locked until the session is over.
    Holding {
        node: Atom,
        my_tag: i64,
        id: LockId,
        nodes: BTreeSet<Atom>,
        liveness: Liveness,
    },
    /// The lock is being released, on the coordinator last, so that the next locker to win there
    /// also wins on the rest.
    Unlocking {
        id: LockId,
        coordinator: Option<Atom>,
        call: MultiCall,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Initiator,
    Responder,
}

/// A lock acquisition in progress: first on the coordinator, then on this node (and the peer, if
/// this side initiates), then on the rest of the partition.
#[derive(Debug)]
struct Locking {
    peer: Peer,
    role: Role,
    id: LockId,
    step: Step,
    coordinator: Atom,
    acquired: BTreeSet<Atom>,
    requested: BTreeSet<Atom>,
    call: MultiCall,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Coordinator,
    Near,
    Known,
    /// A node refused, so the acquired locks are being released.
    Rollback,
}

/// The locker's state; see the module documentation.
#[derive(Debug, Default)]
pub(super) struct Locker {
    peers: Vec<Peer>,
    inbox: VecDeque<LockerMessage>,
    phase: Phase,
    /// When to initiate a merge with one of the peers.
    wake: Option<Instant>,
    just_synced: bool,
}

impl Locker {
    pub(super) fn enqueue(&mut self, message: LockerMessage) {
        if self.inbox.len() >= MAX_QUEUED && matches!(message, LockerMessage::LockSet { .. }) {
            // A locker that gets no reply is unblocked when its session ends.
            warn!(
                limit = MAX_QUEUED,
                "global locker queue is full, dropped a message"
            );
            return;
        }
        self.inbox.push_back(message);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Idle => self.wake,
            Phase::AwaitingPeer { liveness, .. } | Phase::Holding { liveness, .. } => {
                liveness.deadline()
            }
            Phase::Locking(_) | Phase::Unlocking { .. } => None,
        }
    }

    /// Handles the reply to one of the locker's calls.
    pub(super) fn on_reply(&mut self, now: Instant, call: CallId, reply: Option<Term>) {
        match &mut self.phase {
            Phase::Locking(Locking { call: query, .. }) | Phase::Unlocking { call: query, .. } => {
                query.on_reply(call, reply)
            }
            Phase::AwaitingPeer { liveness, .. } | Phase::Holding { liveness, .. } => {
                let requested =
                    matches!(liveness, Liveness::Probing(requested, _) if *requested == call);
                if requested && reply.is_some() {
                    *liveness = Liveness::Until(now + STALL_TIMEOUT);
                }
            }
            Phase::Idle => {}
        }
    }

    #[cfg(test)]
    pub(super) fn is_locking(&self) -> bool {
        !matches!(self.phase, Phase::Idle) || !self.inbox.is_empty()
    }

    fn find(&self, node: &Atom, my_tag: Option<&Term>) -> Option<&Peer> {
        let is_match = |peer: &&Peer| {
            peer.node == *node && my_tag.is_none_or(|tag| *tag == Term::from(peer.my_tag))
        };
        self.peers.iter().find(is_match)
    }

    fn forget(&mut self, node: &Atom, my_tag: &Term) {
        self.peers
            .retain(|peer| peer.node != *node || Term::from(peer.my_tag) != *my_tag);
    }
}

impl Machine {
    /// Runs the locker until it can make no more progress.
    pub(super) fn run_locker(&mut self) {
        loop {
            let phase = std::mem::take(&mut self.locker.phase);
            let was_idle = matches!(phase, Phase::Idle);
            let (phase, progress) = match phase {
                Phase::Idle => self.idle(),
                Phase::Locking(locking) => self.locking(locking),
                Phase::AwaitingPeer {
                    peer,
                    id,
                    nodes,
                    liveness,
                } => self.await_peer(peer, id, nodes, liveness),
                Phase::Holding {
                    node,
                    my_tag,
                    id,
                    nodes,
                    liveness,
                } => self.holding(node, my_tag, id, nodes, liveness),
                Phase::Unlocking {
                    id,
                    coordinator,
                    call,
                } => self.unlocking(id, coordinator, call),
            };
            if matches!(phase, Phase::Idle) && !was_idle {
                self.set_wake();
            }
            self.locker.phase = phase;
            if !progress {
                return;
            }
        }
    }

    fn set_wake(&mut self) {
        let known = self.known.len() as u64;
        let delay = if std::mem::take(&mut self.locker.just_synced) {
            Duration::ZERO
        } else if known == 0 {
            FIRST_DELAY
        } else {
            let delay = DELAY.plus(DELAY_PER_NODE.times(known));
            self.random.jitter(delay.min(DELAY_MAX))
        };
        self.locker.wake = (!self.locker.peers.is_empty()).then(|| self.now + delay);
    }

    fn idle(&mut self) -> (Phase, bool) {
        if let Some(message) = self.locker.inbox.pop_front() {
            return (self.handle_locker_message(message), true);
        }
        if self.locker.wake.is_none_or(|wake| wake > self.now) {
            return (Phase::Idle, false);
        }
        let (known, resyncing) = (&self.known, &self.resyncing);
        self.locker
            .peers
            .retain(|peer| !known.contains_key(&peer.node) || resyncing.contains(&peer.node));
        let free = self.locks.global().is_none();
        let count = self.locker.peers.len() as u64;
        if count == 0 || !free {
            self.set_wake();
            return (Phase::Idle, false);
        }
        let chosen = self.random.below(count) as usize;
        let peer = self.locker.peers[chosen].clone();
        match self.start_locking(peer, Role::Initiator) {
            Phase::Idle => {
                self.set_wake();
                (Phase::Idle, false)
            }
            phase => (phase, true),
        }
    }

    fn handle_locker_message(&mut self, message: LockerMessage) -> Phase {
        match message {
            LockerMessage::Peer(peer) => {
                self.locker.peers.push(peer);
                self.set_wake();
                Phase::Idle
            }
            LockerMessage::Cancel {
                node,
                my_tag,
                finish,
            } => {
                self.locker.forget(&node, &my_tag);
                self.notify_partition(finish);
                Phase::Idle
            }
            // The reply to a withdrawn request.
            LockerMessage::LockSet { set: false, .. } => Phase::Idle,
            LockerMessage::LockSet { locker, my_tag, .. } => {
                match self.locker.find(&locker.node, my_tag.as_ref()).cloned() {
                    Some(peer) => self.start_locking(peer, Role::Responder),
                    None => {
                        let known = self.known_list();
                        let message = Message::no_session(&self.config.locker, known);
                        self.act(Action::Send {
                            from: Actor::Locker,
                            to: locker,
                            message,
                        });
                        Phase::Idle
                    }
                }
            }
        }
    }

    /// Source: `global:lock_nodes_safely/3`.
    fn start_locking(&mut self, peer: Peer, role: Role) -> Phase {
        let mut lockers = [self.config.locker.clone(), peer.locker.clone()];
        lockers.sort();
        let id = LockId {
            resource: Term::atom(GLOBAL),
            requester: Term::list(lockers.map(Term::from)),
        };
        let coordinator = self.coordinator();
        // Only check the local lock for now. Acquiring it could block a locker that has already
        // locked the coordinator.
        let is_blocked = coordinator != self.config.node && !self.locks.can_set(&id);
        let (step, requested) = match is_blocked {
            true => (Step::Rollback, BTreeSet::new()),
            false => (Step::Coordinator, BTreeSet::from([coordinator.clone()])),
        };
        let call = self.multi_call(
            Actor::Locker,
            &requested,
            &NameServerRequest::SetLock(id.clone()),
        );
        Phase::Locking(Locking {
            peer,
            role,
            id,
            step,
            coordinator,
            acquired: BTreeSet::new(),
            requested,
            call,
        })
    }

    fn locking(&mut self, mut locking: Locking) -> (Phase, bool) {
        if !locking.call.is_complete() {
            return (Phase::Locking(locking), false);
        }
        let call = std::mem::take(&mut locking.call);
        if locking.step == Step::Rollback {
            return (self.not_locked(locking), true);
        }
        if !call.all_true() {
            let mut to_release = call.granted();
            to_release.append(&mut locking.acquired);
            return (self.step_back(locking, to_release), true);
        }
        locking.acquired.append(&mut locking.requested);
        let (step, next) = match locking.step {
            Step::Coordinator => {
                let mut near = BTreeSet::from([self.config.node.clone()]);
                if locking.role == Role::Initiator {
                    near.insert(locking.peer.node.clone());
                }
                (Step::Near, near)
            }
            Step::Near => (Step::Known, self.known.keys().cloned().collect()),
            Step::Known | Step::Rollback => return (self.have_locked(locking), true),
        };
        locking.step = step;
        locking.requested = next;
        locking.requested.remove(&locking.coordinator);
        let contended = locking.requested.contains(&self.config.node)
            && locking.requested.len() > 1
            && !self.locks.can_set(&locking.id);
        if contended {
            let to_release = std::mem::take(&mut locking.acquired);
            return (self.step_back(locking, to_release), true);
        }
        let request = NameServerRequest::SetLock(locking.id.clone());
        locking.call = self.multi_call(Actor::Locker, &locking.requested, &request);
        (Phase::Locking(locking), true)
    }

    fn step_back(&mut self, mut locking: Locking, to_release: BTreeSet<Atom>) -> Phase {
        locking.step = Step::Rollback;
        let request = NameServerRequest::DelLock(locking.id.clone());
        locking.call = self.multi_call(Actor::Locker, &to_release, &request);
        Phase::Locking(locking)
    }

    fn not_locked(&mut self, locking: Locking) -> Phase {
        if locking.role == Role::Responder {
            self.send_lock_set(&locking.peer, false);
        }
        self.locker.just_synced = false;
        Phase::Idle
    }

    fn have_locked(&mut self, locking: Locking) -> Phase {
        let Locking {
            peer,
            role,
            id,
            acquired: mut nodes,
            ..
        } = locking;
        nodes.insert(self.config.node.clone());
        let session = self.sessions.get(&peer.node);
        if session.is_none_or(|session| session.my_tag != peer.my_tag) {
            // The session was cancelled in the meantime. Notify the peer, so that it does not wait
            // while holding its own lock, but do not reconnect just for that.
            if self.connected.contains(&peer.node) {
                self.send_lock_set(&peer, false);
            }
            return self.start_unlocking(id, nodes);
        }
        let liveness = Liveness::Until(self.now + STALL_TIMEOUT);
        self.send_lock_set(&peer, true);
        match role {
            Role::Initiator => Phase::AwaitingPeer {
                peer,
                id,
                nodes,
                liveness,
            },
            Role::Responder => {
                self.locked(&peer.node, peer.my_tag, &id);
                Phase::Holding {
                    node: peer.node,
                    my_tag: peer.my_tag,
                    id,
                    nodes,
                    liveness,
                }
            }
        }
    }

    /// Waits for the peer's lock. Messages about other peers stay queued.
    fn await_peer(
        &mut self,
        peer: Peer,
        id: LockId,
        nodes: BTreeSet<Atom>,
        liveness: Liveness,
    ) -> (Phase, bool) {
        let tag = Term::from(peer.my_tag);
        let mut at = 0;
        while let Some(message) = self.locker.inbox.get(at) {
            match message {
                LockerMessage::LockSet {
                    locker,
                    set,
                    my_tag,
                } if locker.node == peer.node => {
                    let (set, current) = (*set, my_tag.as_ref().is_none_or(|t| *t == tag));
                    self.locker.inbox.remove(at);
                    if !current {
                        continue;
                    }
                    if !set {
                        debug!(node = %peer.node, "the peer could not lock its partition");
                        return (self.start_unlocking(id, nodes), true);
                    }
                    self.locked(&peer.node, peer.my_tag, &id);
                    let phase = Phase::Holding {
                        node: peer.node,
                        my_tag: peer.my_tag,
                        id,
                        nodes,
                        liveness: Liveness::Until(self.now + STALL_TIMEOUT),
                    };
                    return (phase, true);
                }
                LockerMessage::Cancel { node, my_tag, .. }
                    if *node == peer.node && *my_tag == tag =>
                {
                    return (self.finish_session(at, id, nodes), true);
                }
                _ => at += 1,
            }
        }
        let liveness = self.check_liveness(&peer.node, liveness);
        let phase = Phase::AwaitingPeer {
            peer,
            id,
            nodes,
            liveness,
        };
        (phase, false)
    }

    /// Holds the lock until the session ends.
    fn holding(
        &mut self,
        node: Atom,
        my_tag: i64,
        id: LockId,
        nodes: BTreeSet<Atom>,
        liveness: Liveness,
    ) -> (Phase, bool) {
        let tag = Term::from(my_tag);
        let finished = self.locker.inbox.iter().position(|message| {
            matches!(
                message,
                LockerMessage::Cancel { node: n, my_tag: t, .. } if *n == node && *t == tag
            )
        });
        if let Some(at) = finished {
            self.locker.just_synced = true;
            return (self.finish_session(at, id, nodes), true);
        }
        let liveness = self.check_liveness(&node, liveness);
        let phase = Phase::Holding {
            node,
            my_tag,
            id,
            nodes,
            liveness,
        };
        (phase, false)
    }

    /// Completes the session named by the message at index `at`, and releases the lock.
    fn finish_session(&mut self, at: usize, id: LockId, nodes: BTreeSet<Atom>) -> Phase {
        if let Some(LockerMessage::Cancel {
            node,
            my_tag,
            finish,
        }) = self.locker.inbox.remove(at)
        {
            self.locker.forget(&node, &my_tag);
            self.notify_partition(finish);
        }
        self.start_unlocking(id, nodes)
    }

    fn check_liveness(&mut self, node: &Atom, liveness: Liveness) -> Liveness {
        match liveness {
            Liveness::Until(at) if at <= self.now => {
                let call = self.next_call();
                self.act(Action::Call {
                    call,
                    from: Actor::Locker,
                    node: node.clone(),
                    // A healthy name server replies to this immediately.
                    request: NameServerRequest::GetProtocolVersion,
                    connect: false,
                });
                Liveness::Probing(call, self.now + STALL_TIMEOUT)
            }
            Liveness::Probing(_, at) if at <= self.now => {
                warn!(
                    %node, waited = %STALL_TIMEOUT,
                    "unresponsive name server is blocking a partition merge, disconnecting its node"
                );
                self.act(Action::Disconnect { node: node.clone() });
                Liveness::Lost
            }
            liveness => liveness,
        }
    }

    /// Announces the new nodes to the old partition. The locker sends this, so that it arrives
    /// before the lock is released.
    fn notify_partition(&mut self, finish: Option<Finish>) {
        let Some(Finish { known, new_nodes }) = finish else {
            return;
        };
        for (node, version) in known {
            // Skip nodes that were lost in the meantime, because sending would reconnect to them.
            if self.known.contains_key(&node) {
                let message = Message::NewNodes(new_nodes.clone());
                self.send_as(Actor::Locker, &node, message, version);
            }
        }
    }

    fn start_unlocking(&mut self, id: LockId, mut nodes: BTreeSet<Atom>) -> Phase {
        let coordinator = nodes.pop_last();
        let call = self.multi_call(
            Actor::Locker,
            &nodes,
            &NameServerRequest::DelLock(id.clone()),
        );
        Phase::Unlocking {
            id,
            coordinator,
            call,
        }
    }

    fn unlocking(
        &mut self,
        id: LockId,
        coordinator: Option<Atom>,
        call: MultiCall,
    ) -> (Phase, bool) {
        if !call.is_complete() {
            return (
                Phase::Unlocking {
                    id,
                    coordinator,
                    call,
                },
                false,
            );
        }
        match coordinator {
            Some(coordinator) => {
                let request = NameServerRequest::DelLock(id.clone());
                let call = self.multi_call(Actor::Locker, &BTreeSet::from([coordinator]), &request);
                (
                    Phase::Unlocking {
                        id,
                        coordinator: None,
                        call,
                    },
                    true,
                )
            }
            None => (Phase::Idle, true),
        }
    }

    fn send_lock_set(&mut self, peer: &Peer, set: bool) {
        let message = Message::LockSet {
            locker: self.config.locker.clone(),
            set,
            known: self.known_list(),
            tag: (peer.version >= VERSION_VERIFY).then(|| peer.peer_tag.clone()),
        };
        self.send(Actor::Locker, &peer.node, message);
    }

    /// Returns the greatest node of the partition.
    pub(super) fn coordinator(&self) -> Atom {
        let known = self.known.last_key_value().map(|(node, _)| node);
        known
            .map_or(&self.config.node, |known| known.max(&self.config.node))
            .clone()
    }
}
