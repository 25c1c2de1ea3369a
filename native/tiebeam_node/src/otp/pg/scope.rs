//! A `pg` scope as a pure state machine: [`Event`]s in, [`Action`]s out.
//!
//! Each participating node runs one scope process, and these processes are peers. A node is
//! authoritative for its own processes: it announces their joins and leaves, and trusts its peers'
//! announcements about theirs.
//!
//! ```text
//! a connection comes up          A                                B
//!                                {discover, A} ───────────────►   new: monitor A
//!                                ◄──────────── sync, {discover, B}
//!               monitor B, sync  ───────────────►                 B also initiates, so most
//!                                                                  messages are sent twice
//! afterwards                     join, leave ───────────────►
//! ```
//!
//! On the BEAM, a leave for an unknown group crashes the scope, which loses its local members; a
//! few such crashes stop the VM. A peer that has only received our `discover` knows our process,
//! but none of our groups. Joins and leaves are therefore sent only to peers that have received our
//! sync on the same connection. A peer is synced as soon as it is discovered, and forgotten on
//! disconnect. Nothing is sent on a new connection before its [`Event::NodeUp`].
//!
//! Source: OTP's `pg` module.

use std::collections::{BTreeMap, HashMap};

use tiebeam_wire::{Atom, Pid, Term};

use super::members::Members;
use super::messages::Message;
use crate::util::log::warn;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

/// Maximum number of local memberships (pairs of process and group) per scope. A sync sends them
/// all in one message, at four elements each, and a Rust peer decodes up to four million elements.
pub(super) const MEMBERSHIPS_MAX: usize = 1 << 19;

/// Maximum number of memberships stored per peer: about 100 MB, which no healthy node reaches.
/// Further ones are ignored.
const PEER_MEMBERSHIPS_MAX: usize = 1 << 20;

/// Maximum number of peers per scope, at one per connected node. Further ones are ignored.
const PEERS_MAX: usize = 10_000;

/// An input to the scope.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A visible node connected.
    NodeUp(Atom),
    /// A node disconnected. Follows the connection's last message, and precedes the next `NodeUp`.
    NodeDown(Atom),
    /// A message from a peer arrived.
    Received(Message),
    /// A monitored local member or peer exited or became unreachable.
    Down(Pid),
    /// Local processes join a group.
    Join { group: Term, pids: Vec<Pid> },
    /// Local processes leave a group, once each.
    Leave { group: Term, pids: Vec<Pid> },
    /// The scope's process was restarted, and has lost all its monitors.
    Restarted(Pid),
}

/// An effect for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Send `{discover, Own}` to the scope's registered name on the given node.
    Discover(Atom),
    /// Send a message to a peer, in order and without loss, over the connection that the last
    /// [`Event::NodeUp`] reported. Once that connection is lost, send nothing.
    Send { to: Pid, message: Message },
    /// Monitor a process, and report its exit as [`Event::Down`].
    Monitor(Pid),
    /// Remove the monitor on a process.
    Demonitor(Pid),
    /// The members of a group have changed.
    Change(Change),
}

/// A join or leave of processes, on any node.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Join { group: Term, pids: Vec<Pid> },
    Leave { group: Term, pids: Vec<Pid> },
}

/// The state of a scope on one node.
#[derive(Debug)]
pub(super) struct Scope {
    /// The scope's own process.
    pid: Pid,
    /// The local processes, with their join count per group.
    local: BTreeMap<Pid, HashMap<Term, usize>>,
    /// Total number of memberships in `local`.
    memberships: usize,
    /// The scope's processes on other nodes. Each has received our sync, and must receive every
    /// later join and leave.
    peers: BTreeMap<Pid, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The members of the peer, by group; no group is empty.
    groups: HashMap<Term, Members>,
    /// Total number of memberships in `groups`.
    memberships: usize,
    /// Whether the peer's memberships were truncated at the limit.
    cut: bool,
}

impl Scope {
    pub(super) fn new(own: Pid) -> Self {
        Self {
            pid: own,
            local: BTreeMap::new(),
            memberships: 0,
            peers: BTreeMap::new(),
        }
    }

    /// Returns the remaining capacity for local memberships.
    pub(super) fn capacity(&self) -> usize {
        MEMBERSHIPS_MAX.saturating_sub(self.memberships)
    }

    /// The groups of a local process, each as often as it has joined.
    pub(super) fn groups_of(&self, pid: &Pid) -> Vec<Term> {
        let groups = self.local.get(pid).into_iter().flatten();
        let repeated = groups.flat_map(|(group, times)| std::iter::repeat_n(group, *times));
        repeated.cloned().collect()
    }

    /// Handles an event, and returns the resulting actions. A leave by non-members returns none.
    pub(super) fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::NodeUp(node) => actions.push(Action::Discover(node)),
            Event::NodeDown(node) => {
                let is_on_node = |pid: &Pid| pid.node == node;
                let lost: Vec<Pid> = self
                    .peers
                    .keys()
                    .filter(|pid| is_on_node(pid))
                    .cloned()
                    .collect();
                for pid in lost {
                    if let Some(peer) = self.peers.remove(&pid) {
                        actions.push(Action::Demonitor(pid));
                        peer.remove_all(&mut actions);
                    }
                }
            }
            Event::Received(message) => self.received(message, &mut actions),
            Event::Down(pid) => match self.peers.remove(&pid) {
                Some(peer) => peer.remove_all(&mut actions),
                None => self.died(&pid, &mut actions),
            },
            Event::Join { group, pids } => self.join(group, pids, &mut actions),
            Event::Leave { group, pids } => self.leave(group, pids, &mut actions),
            Event::Restarted(own) => {
                self.pid = own;
                for (_, peer) in std::mem::take(&mut self.peers) {
                    peer.remove_all(&mut actions);
                }
                actions.extend(self.local.keys().cloned().map(Action::Monitor));
            }
        }
        actions
    }

    // ---- local processes

    fn join(&mut self, group: Term, pids: Vec<Pid>, actions: &mut Vec<Action>) {
        if pids.is_empty() {
            return;
        }
        for pid in &pids {
            let groups = self.local.entry(pid.clone()).or_insert_with(|| {
                actions.push(Action::Monitor(pid.clone()));
                HashMap::new()
            });
            *groups.entry(group.clone()).or_default() += 1;
        }
        self.memberships += pids.len();
        actions.push(Action::Change(Change::Join {
            group: group.clone(),
            pids: pids.clone(),
        }));
        let peer = self.pid.clone();
        self.announce(Message::Join { peer, group, pids }, actions);
    }

    fn leave(&mut self, group: Term, pids: Vec<Pid>, actions: &mut Vec<Action>) {
        let mut left = Vec::new();
        for pid in pids {
            let Some(groups) = self.local.get_mut(&pid) else {
                continue;
            };
            let Some(times) = groups.get_mut(&group) else {
                continue;
            };
            *times -= 1;
            if *times == 0 {
                groups.remove(&group);
            }
            if groups.is_empty() {
                self.local.remove(&pid);
                actions.push(Action::Demonitor(pid.clone()));
            }
            left.push(pid);
        }
        if left.is_empty() {
            return;
        }
        self.memberships -= left.len();
        actions.push(Action::Change(Change::Leave {
            group: group.clone(),
            pids: left.clone(),
        }));
        let message = Message::Leave {
            peer: self.pid.clone(),
            pids: left,
            groups: vec![group],
        };
        self.announce(message, actions);
    }

    fn died(&mut self, pid: &Pid, actions: &mut Vec<Action>) {
        let Some(memberships) = self.local.remove(pid) else {
            return;
        };
        let mut groups = Vec::new();
        for (group, times) in memberships {
            groups.extend(std::iter::repeat_n(&group, times).cloned());
            actions.push(Action::Change(Change::Leave {
                group,
                pids: vec![pid.clone(); times],
            }));
        }
        self.memberships -= groups.len();
        let message = Message::Leave {
            peer: self.pid.clone(),
            pids: vec![pid.clone()],
            groups,
        };
        self.announce(message, actions);
    }

    fn announce(&self, message: Message, actions: &mut Vec<Action>) {
        actions.extend(self.peers.keys().map(|to| Action::Send {
            to: to.clone(),
            message: message.clone(),
        }));
    }

    /// Builds a sync message with all local members, listing each group once.
    fn sync(&self) -> Message {
        let mut groups: HashMap<&Term, Vec<Pid>> = HashMap::new();
        for (pid, memberships) in &self.local {
            for (group, times) in memberships {
                let pids = std::iter::repeat_n(pid, *times).cloned();
                groups.entry(group).or_default().extend(pids);
            }
        }
        let groups = groups.into_iter();
        Message::Sync {
            peer: self.pid.clone(),
            groups: groups.map(|(group, pids)| (group.clone(), pids)).collect(),
        }
    }

    // ---- peers

    fn received(&mut self, message: Message, actions: &mut Vec<Action>) {
        if message.peer().node == self.pid.node {
            return;
        }
        match message {
            Message::Discover(peer) if self.peers.contains_key(&peer) => {
                let message = self.sync();
                actions.push(Action::Send { to: peer, message });
            }
            Message::Discover(peer) => {
                if self.add_peer(&peer, actions) {
                    let message = Message::Discover(self.pid.clone());
                    actions.push(Action::Send { to: peer, message });
                }
            }
            Message::Sync { peer, groups } => {
                if !self.peers.contains_key(&peer) && !self.add_peer(&peer, actions) {
                    return;
                }
                if let Some(known) = self.peers.get_mut(&peer) {
                    known.replace(&peer, groups, actions);
                }
            }
            // Joins and leaves of an unknown peer are ignored, because its sync will include them.
            Message::Join { peer, group, pids } => {
                if let Some(known) = self.peers.get_mut(&peer) {
                    known.join(&peer, group, pids, actions);
                }
            }
            Message::Leave { peer, pids, groups } => {
                if let Some(known) = self.peers.get_mut(&peer) {
                    known.leave(&pids, groups, actions);
                }
            }
        }
    }

    /// Adds a peer, monitors it, and sends it a sync. Returns `false` at the peer limit.
    fn add_peer(&mut self, pid: &Pid, actions: &mut Vec<Action>) -> bool {
        if self.peers.len() >= PEERS_MAX {
            warn!(peer = ?pid, limit = PEERS_MAX, "too many peers in a pg scope, ignored one");
            return false;
        }
        self.peers.insert(pid.clone(), Peer::default());
        actions.push(Action::Monitor(pid.clone()));
        let (to, message) = (pid.clone(), self.sync());
        actions.push(Action::Send { to, message });
        true
    }
}

impl Peer {
    /// Replaces all members of the peer with those in a sync.
    fn replace(&mut self, own: &Pid, groups: Vec<(Term, Vec<Pid>)>, actions: &mut Vec<Action>) {
        let mut old = std::mem::take(&mut self.groups);
        self.memberships = 0;
        for (group, pids) in groups {
            let pids = self.admitted(own, pids);
            if !pids.is_empty() {
                let members = self.groups.entry(group).or_default();
                pids.into_iter().for_each(|pid| members.add(pid));
            }
        }
        for (group, members) in &self.groups {
            let before = old.remove(group).unwrap_or_default();
            let (joined, left) = (members.difference(&before), before.difference(members));
            if !joined.is_empty() {
                let group = group.clone();
                let pids = joined;
                actions.push(Action::Change(Change::Join { group, pids }));
            }
            if !left.is_empty() {
                let group = group.clone();
                actions.push(Action::Change(Change::Leave { group, pids: left }));
            }
        }
        all_leave(old, actions);
    }

    fn join(&mut self, own: &Pid, group: Term, pids: Vec<Pid>, actions: &mut Vec<Action>) {
        let pids = self.admitted(own, pids);
        if pids.is_empty() {
            return;
        }
        let members = self.groups.entry(group.clone()).or_default();
        pids.iter().for_each(|pid| members.add(pid.clone()));
        actions.push(Action::Change(Change::Join { group, pids }));
    }

    fn leave(&mut self, pids: &[Pid], groups: Vec<Term>, actions: &mut Vec<Action>) {
        for group in groups {
            let Some(members) = self.groups.get_mut(&group) else {
                continue;
            };
            let left: Vec<Pid> = pids
                .iter()
                .filter(|pid| members.remove(pid))
                .cloned()
                .collect();
            if members.is_empty() {
                self.groups.remove(&group);
            }
            self.memberships -= left.len();
            if !left.is_empty() {
                actions.push(Action::Change(Change::Leave { group, pids: left }));
            }
        }
    }

    /// Keeps only pids on the peer's node, truncates them to the remaining capacity, and updates
    /// the count.
    fn admitted(&mut self, own: &Pid, mut pids: Vec<Pid>) -> Vec<Pid> {
        pids.retain(|pid| pid.node == own.node);
        let capacity = PEER_MEMBERSHIPS_MAX - self.memberships;
        if pids.len() > capacity {
            if !self.cut {
                warn!(
                    peer = ?own, limit = PEER_MEMBERSHIPS_MAX,
                    "too many pg memberships from one node, ignoring the excess"
                );
                self.cut = true;
            }
            pids.truncate(capacity);
        }
        self.memberships += pids.len();
        pids
    }

    fn remove_all(self, actions: &mut Vec<Action>) {
        all_leave(self.groups, actions);
    }
}

fn all_leave(groups: HashMap<Term, Members>, actions: &mut Vec<Action>) {
    for (group, members) in groups {
        let pids = members.iter().cloned().collect();
        actions.push(Action::Change(Change::Leave { group, pids }));
    }
}
