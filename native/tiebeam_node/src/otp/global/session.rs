//! Sessions, in which two newly connected nodes exchange names to merge the tables of their
//! partitions.
//!
//! ```text
//!  we                                   they
//!  nodeup   init_connect ──────────►    nodeup
//!           ◄────────── init_connect
//!           init_connect_ack ◄─────►    both agree which session this is
//!  locker:  each locks `global` in its own partition, and reports it (lock_set)
//!           exchange ◄─────────────►    all names
//!           resolved ◄─────────────►    what the other side must change
//!           new_nodes, to each node that was known before, while the lock is still held
//! ```
//!
//! A tagged message is only valid in the session with that tag, so late messages from earlier
//! sessions are ignored.
//!
//! If the nodes disagree on the session, each cancels and restarts it. OTP restarts immediately,
//! which can livelock, because each message refers to a session that the other node has just left.
//! This implementation waits briefly first, so that in-flight messages drain and the peer is ready
//! for the next hello.

use tiebeam_core::Duration;
use tiebeam_wire::{Atom, Pid, Term};

use super::locker::{Finish, LockerMessage, Peer};
use super::machine::{Action, Actor, Machine};
use super::messages::{
    ExternalName, LockId, Message, NameEntry, NewNodes, NodeVersion, Op, VERSION, VERSION_VERIFY,
};
use super::names::{Conflict, Verdict};
use crate::util::log::{debug, error, warn};

/// Maximum number of nodes in the full mesh. OTP's own mesh scales to only a few hundred. Further
/// nodes are neither dialed nor recorded as known.
const NODES_MAX: usize = 4096;

/// Delay before restarting a session: longer than the message latency, and shorter than the
/// lockers' delay.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// An `init_connect`.
#[derive(Clone, Debug)]
pub(super) struct Hello {
    pub(super) version: i64,
    pub(super) tag: Term,
    pub(super) node: Atom,
    pub(super) locker: Pid,
}

/// The content of a `resolved`, with which each side ends the exchange.
#[derive(Debug)]
pub(super) struct Resolved {
    pub(super) ops: Vec<Op>,
    pub(super) known: Vec<NodeVersion>,
    pub(super) external: Vec<ExternalName>,
}

/// The state of a session with one node.
#[derive(Debug)]
pub(super) struct Session {
    /// Distinguishes this session from others with the same node.
    pub(super) my_tag: i64,
    /// The peer's hello, once received.
    pub(super) peer_hello: Option<Hello>,
    /// The requester of the lock held in both partitions.
    requester: Option<Term>,
    /// The peer's names, once received.
    names: Option<Vec<NameEntry>>,
    /// The conflicts that this side is resolving.
    conflicts: Option<Vec<Conflict>>,
    /// The changes to make on this side.
    ops: Option<Vec<Op>>,
    /// The peer's `resolved`, once received.
    resolved: Option<Resolved>,
}

impl Machine {
    /// Starts a session with a connected node by sending a hello. Source: `global:handle_nodeup/2`.
    pub(super) fn start_session(&mut self, node: &Atom) {
        self.restarts.remove(node);
        let is_known = self.known.contains_key(node) && !self.resyncing.contains(node);
        if is_known || self.sessions.contains_key(node) {
            return;
        }
        self.last_tag += 1;
        let my_tag = self.last_tag;
        let session = Session {
            my_tag,
            peer_hello: None,
            requester: None,
            names: None,
            conflicts: None,
            ops: None,
            resolved: None,
        };
        self.sessions.insert(node.clone(), session);
        let hello = Message::InitConnect {
            version: VERSION,
            tag: Term::from(my_tag),
            node: self.config.node.clone(),
            locker: self.config.locker.clone(),
        };
        self.send(Actor::NameServer, node, hello);
        if let Some(hello) = self.early_hellos.remove(node) {
            self.hello(hello);
        }
    }

    /// Handles `init_connect` from a peer.
    pub(super) fn hello(&mut self, hello: Hello) {
        let node = hello.node.clone();
        let Some(session) = self.sessions.get_mut(&node) else {
            // The hello arrived before the local nodeup, or during the restart delay. Keep it only
            // if the node is connected.
            if self.connected.contains(&node) {
                self.early_hellos.insert(node.clone(), hello);
            }
            // The peer abandoned the session that this side completed, and is waiting for a hello.
            if self.merged.remove(&node) {
                self.resyncing.insert(node.clone());
                self.start_session(&node);
            }
            return;
        };
        if session.peer_hello.is_some() {
            return self.on_duplicate_hello(&hello);
        }
        let (version, peer_tag, my_tag) = (hello.version, hello.tag.clone(), session.my_tag);
        let peer = Peer {
            node: node.clone(),
            locker: hello.locker.clone(),
            version: version.min(VERSION),
            my_tag,
            peer_tag: peer_tag.clone(),
        };
        session.peer_hello = Some(hello);
        if version >= VERSION_VERIFY {
            let ack = Message::InitConnectAck {
                node: self.config.node.clone(),
                peer_tag,
                my_tag: Term::from(my_tag),
            };
            self.send_connected(&node, ack);
        }
        self.locker.enqueue(LockerMessage::Peer(peer));
    }

    /// Handles a second hello in the same session, which means that the peer restarted it.
    fn on_duplicate_hello(&mut self, hello: &Hello) {
        let node = &hello.node;
        if hello.version < VERSION_VERIFY {
            warn!(%node, "duplicate hello from a node on an older release, disconnecting it");
            return self.act(Action::Disconnect { node: node.clone() });
        }
        self.send_cancel(node, hello.tag.clone());
        self.restart_session(node);
    }

    /// Restarts a session after a short delay.
    fn restart_session(&mut self, node: &Atom) {
        let resyncing = self.resyncing.contains(node);
        self.cancel_session(node);
        if resyncing {
            self.resyncing.insert(node.clone());
        }
        let at = self.now + self.random.jitter(RESTART_DELAY);
        self.restarts.insert(node.clone(), at);
    }

    pub(super) fn run_restarts(&mut self) {
        let due = self.restarts.iter().filter(|(_, at)| **at <= self.now);
        let due: Vec<Atom> = due.map(|(node, _)| node.clone()).collect();
        for node in due {
            self.start_session(&node);
        }
    }

    /// Handles `init_connect_ack`, which carries the peer's view of both tags.
    pub(super) fn acknowledged(&mut self, node: &Atom, my_tag: &Term, peer_tag: Term) {
        let session = self.sessions.get(node);
        let tags_match = session.is_some_and(|session| {
            Term::from(session.my_tag) == *my_tag
                && session
                    .peer_hello
                    .as_ref()
                    .is_some_and(|hello| hello.tag == peer_tag)
        });
        // During the restart delay, the message refers to the abandoned session.
        if tags_match || self.restarts.contains_key(node) {
            return;
        }
        let ours = session.is_some();
        self.send_cancel(node, peer_tag);
        if ours {
            self.restart_session(node);
        }
    }

    /// Handles `cancel_connect` from a peer.
    pub(super) fn cancelled(&mut self, node: &Atom, my_tag: &Term) {
        if self.session(node, my_tag).is_some() {
            self.restart_session(node);
        }
    }

    fn send_cancel(&mut self, node: &Atom, peer_tag: Term) {
        let cancel = Message::CancelConnect {
            node: self.config.node.clone(),
            peer_tag,
        };
        self.send_connected(node, cancel);
    }

    /// Drops a session and notifies the locker. Source: `global:cancel_locker/3`.
    pub(super) fn cancel_session(&mut self, node: &Atom) -> Option<Session> {
        self.early_hellos.remove(node);
        self.resyncing.remove(node);
        self.restarts.remove(node);
        let session = self.sessions.remove(node)?;
        self.locker.enqueue(LockerMessage::Cancel {
            node: node.clone(),
            my_tag: Term::from(session.my_tag),
            finish: None,
        });
        Some(session)
    }

    /// Returns the session with this tag. If there is none, `stale` cancels the locker's work for
    /// that tag.
    fn session(&mut self, node: &Atom, my_tag: &Term) -> Option<&mut Session> {
        let session = self.sessions.get_mut(node);
        session.filter(|session| Term::from(session.my_tag) == *my_tag)
    }

    fn stale(&mut self, node: &Atom, my_tag: Term) {
        self.locker.enqueue(LockerMessage::Cancel {
            node: node.clone(),
            my_tag,
            finish: None,
        });
    }

    /// Sends the local names once both partitions are locked.
    pub(super) fn locked(&mut self, node: &Atom, my_tag: i64, id: &LockId) {
        let tag = Term::from(my_tag);
        let Some(session) = self.session(node, &tag) else {
            return self.stale(node, tag);
        };
        session.requester = Some(id.requester.clone());
        let Some(peer_tag) = session.peer_hello.as_ref().map(|hello| hello.tag.clone()) else {
            return self.stale(node, tag);
        };
        let exchange = Message::Exchange {
            node: self.config.node.clone(),
            names: self.names.all(),
            tag: peer_tag,
        };
        self.send(Actor::NameServer, node, exchange);
        self.compare(node);
    }

    /// Handles `exchange` from a peer.
    pub(super) fn exchanged(&mut self, node: &Atom, names: Vec<NameEntry>, my_tag: Term) {
        match self.session(node, &my_tag) {
            Some(session) => {
                session.names = Some(names);
                self.compare(node);
            }
            None => self.stale(node, my_tag),
        }
    }

    /// Detects conflicts once both sides are locked and the peer's names have arrived. Only the
    /// node with the smaller name resolves them, so that one partition makes all decisions. Source:
    /// `global:exchange_names/4`.
    fn compare(&mut self, node: &Atom) {
        let Some(session) = self.sessions.get_mut(node) else {
            return;
        };
        let decided = session.ops.is_some() || session.conflicts.is_some();
        if session.requester.is_none() || decided {
            return;
        }
        let Some(names) = session.names.take() else {
            return;
        };
        let my_tag = session.my_tag;
        let (mut ops, mut conflicts) = (Vec::new(), Vec::new());
        for theirs in names {
            match self.names.entry(&theirs.name) {
                None => ops.push(Op::Insert(theirs)),
                Some(ours) if ours.pid == theirs.pid => {}
                Some(ours) if self.config.node < *node => conflicts.push(Conflict { theirs, ours }),
                Some(_) => {}
            }
        }
        if conflicts.is_empty() {
            return self.decided(node, my_tag, ops, Vec::new());
        }
        debug!(%node, count = conflicts.len(), "names are registered on both sides");
        self.act(Action::Resolve {
            node: node.clone(),
            my_tag,
            conflicts: conflicts.clone(),
        });
        if let Some(session) = self.sessions.get_mut(node) {
            session.conflicts = Some(conflicts);
            session.ops = Some(ops);
        }
    }

    /// Handles the resolvers' verdicts, one per conflict.
    pub(super) fn verdicts(&mut self, node: &Atom, my_tag: i64, verdicts: &[Verdict]) {
        let Some(session) = self.session(node, &Term::from(my_tag)) else {
            return;
        };
        let Some(conflicts) = session.conflicts.take() else {
            return;
        };
        let (mut local, mut remote) = (session.ops.take().unwrap_or_default(), Vec::new());
        for (at, conflict) in conflicts.iter().enumerate() {
            let verdict = verdicts.get(at).unwrap_or(&Verdict::Failed);
            Self::settle(conflict, verdict, &mut local, &mut remote);
        }
        self.decided(node, my_tag, local, remote);
    }

    /// Sends the peer its changes, and stores the local ones.
    fn decided(&mut self, node: &Atom, my_tag: i64, local: Vec<Op>, remote: Vec<Op>) {
        let known = self.known_list();
        let Some(session) = self.session(node, &Term::from(my_tag)) else {
            return;
        };
        session.ops = Some(local);
        let Some(hello) = &session.peer_hello else {
            return;
        };
        let (tag, version) = (hello.tag.clone(), hello.version);
        let resolved = Message::Resolved {
            node: self.config.node.clone(),
            ops: remote,
            known,
            external: self.names.external().to_vec(),
            tag,
        };
        self.send_as(Actor::NameServer, node, resolved, version);
        self.finish(node);
    }

    /// Handles `resolved` from a peer.
    pub(super) fn resolved(&mut self, node: &Atom, resolved: Resolved, my_tag: Term) {
        match self.session(node, &my_tag) {
            Some(session) => {
                session.resolved = Some(resolved);
                self.finish(node);
            }
            None => self.stale(node, my_tag),
        }
    }

    /// Merges the partitions once both sides have sent `resolved`. Source: `global:resolved/5`.
    fn finish(&mut self, node: &Atom) {
        let ready = |session: &Session| {
            session.conflicts.is_none() && session.ops.is_some() && session.resolved.is_some()
        };
        if !self.sessions.get(node).is_some_and(ready) {
            return;
        }
        let Some(session) = self.sessions.remove(node) else {
            return;
        };
        self.early_hellos.remove(node);
        let (Some(mut ops), Some(resolved), Some(hello)) =
            (session.ops, session.resolved, session.peer_hello)
        else {
            return;
        };
        ops.extend(resolved.ops);
        let requester = session.requester;
        self.apply_ops(&ops, &resolved.external, requester.as_ref());
        // The peer announces this side's nodes to its own partition.
        let theirs = resolved.known.into_iter();
        let theirs: Vec<NodeVersion> = theirs
            .filter(|(other, _)| *other != self.config.node && other != node)
            .collect();
        for (other, _) in &theirs {
            self.cancel_session(other);
        }
        let mut nodes = vec![(node.clone(), hello.version)];
        nodes.extend(theirs.iter().cloned());
        for (node, version) in &mut nodes {
            if *version == 0 {
                *version = self.version_of(node);
            }
        }
        let new_nodes = NewNodes {
            node: self.config.node.clone(),
            ops,
            external: resolved.external,
            nodes: nodes.clone(),
            version: hello.version.min(VERSION),
            requester,
        };
        self.locker.enqueue(LockerMessage::Cancel {
            node: node.clone(),
            my_tag: Term::from(session.my_tag),
            finish: Some(Finish {
                known: self.known_list(),
                new_nodes,
            }),
        });
        self.add_known(nodes);
        self.resyncing.remove(node);
        self.merged.insert(node.clone());
        for (other, _) in theirs {
            self.sync_with(&other);
        }
        debug!(%node, known = self.known.len(), "partitions merged");
        self.now_synced(node);
    }

    /// Handles `new_nodes` from a node in this partition that completed a merge. Source:
    /// `global:new_nodes/6`.
    pub(super) fn new_nodes(&mut self, new: NewNodes) {
        for node in self.add_known(new.nodes) {
            self.sync_with(&node);
        }
        self.apply_ops(&new.ops, &new.external, new.requester.as_ref());
    }

    /// Handles `in_sync` from a node in the other partition, which now knows this node.
    pub(super) fn in_sync(&mut self, node: &Atom) {
        self.cancel_session(node);
        self.now_synced(node);
    }

    /// Records nodes as known, and returns the new ones.
    fn add_known(&mut self, nodes: Vec<NodeVersion>) -> Vec<Atom> {
        let mut added = Vec::new();
        for (node, version) in nodes {
            if node == self.config.node {
                continue;
            }
            let full = self.known.len() >= NODES_MAX;
            match self.known.get_mut(&node) {
                Some(known) => *known = (*known).max(version),
                None if full => {
                    error!(%node, limit = NODES_MAX, "too many nodes in the mesh, ignored one");
                }
                None => {
                    self.known.insert(node.clone(), version);
                    self.rejoin.cancel_rejoin(&node);
                    added.push(node);
                }
            }
        }
        added
    }

    /// Returns the protocol version of a node, or 0 if it is unknown.
    pub(super) fn version_of(&self, node: &Atom) -> i64 {
        let peer_hello = self
            .sessions
            .get(node)
            .and_then(|session| session.peer_hello.as_ref());
        let version = self.known.get(node).copied();
        version
            .or(peer_hello.map(|hello| hello.version))
            .unwrap_or(0)
    }
}
