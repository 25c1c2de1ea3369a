//! The table of other nodes, members or not.

use alloc::collections::BTreeMap;
use core::ops::Bound;

use super::counts::MemberCounts;
use super::member::{Member, Status};
use super::peer::Peer;
use super::suspicion::Suspicion;
use crate::identity::NodeName;
use crate::time::Instant;

/// Maximum number of tracked nodes, members or not. Far more than a full mesh supports. Bounds the
/// memory that untrusted updates can consume.
pub const MAX_PEERS: usize = 4096;

/// All known remote nodes, with member counts by status.
#[derive(Debug)]
pub(super) struct Peers {
    known: BTreeMap<NodeName, Peer>,
    counts: MemberCounts,
    /// Latest end of any peer's dial backoff.
    backoff_until: Instant,
}

impl Peers {
    /// Creates a table containing only the seeds.
    pub(super) fn new(seeds: impl Iterator<Item = NodeName>) -> Self {
        let seed = || Peer {
            seed: true,
            ..Peer::default()
        };
        Self {
            known: seeds.map(|name| (name, seed())).collect(),
            counts: MemberCounts::SINGLE_NODE,
            backoff_until: Instant::ZERO,
        }
    }

    pub(super) fn get(&self, name: &NodeName) -> Option<&Peer> {
        self.known.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &NodeName) -> Option<&mut Peer> {
        self.known.get_mut(name)
    }

    pub(super) fn member(&self, name: &NodeName) -> Option<&Member> {
        self.get(name)?.member.as_ref()
    }

    pub(super) fn suspicion(&self, name: &NodeName) -> Option<&Suspicion> {
        self.get(name)?.suspicion.as_ref()
    }

    pub(super) fn suspicion_mut(&mut self, name: &NodeName) -> Option<&mut Suspicion> {
        self.get_mut(name)?.suspicion.as_mut()
    }

    /// All nodes, sorted by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeName, &Peer)> + Clone {
        self.known.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeName, &mut Peer)> {
        self.known.iter_mut()
    }

    /// The nodes that sort before `name`.
    pub(super) fn before(&self, name: &NodeName) -> impl Iterator<Item = (&NodeName, &Peer)> {
        let range = (Bound::Unbounded, Bound::Excluded(name));
        self.known.range::<NodeName, _>(range)
    }

    /// The nodes that sort after `name`.
    pub(super) fn after(&self, name: &NodeName) -> impl Iterator<Item = (&NodeName, &Peer)> {
        let range = (Bound::Excluded(name), Bound::Unbounded);
        self.known.range::<NodeName, _>(range)
    }

    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= MAX_PEERS
    }

    /// Returns the peer, inserting it if unknown. The caller must ensure capacity.
    pub(super) fn get_or_insert(&mut self, name: &NodeName) -> &mut Peer {
        self.known.entry(name.clone()).or_default()
    }

    pub(super) fn remove(&mut self, name: &NodeName) {
        self.known.remove(name);
    }

    /// Forgets all nodes when this one leaves.
    pub(super) fn clear(&mut self) {
        self.known.clear();
        self.counts = MemberCounts::SINGLE_NODE;
    }

    /// Sets a member's status and clears its suspicion. Returns the previous status, or `None` for
    /// a non-member.
    pub(super) fn change(
        &mut self,
        now: Instant,
        name: &NodeName,
        status: Status,
    ) -> Option<Status> {
        let peer = self.known.get_mut(name)?;
        let member = peer.member.as_mut()?;
        let before = core::mem::replace(&mut member.status, status);
        peer.suspicion = None;
        peer.changed = now;
        if before != status {
            self.counts.change(before, status);
        }
        Some(before)
    }

    /// Forgets a member, and removes its peer entry unless it is connected or a seed. Returns the
    /// member and whether the entry was removed, or `None` for an unknown node.
    pub(super) fn forget(&mut self, name: &NodeName) -> Option<(Option<Member>, bool)> {
        let peer = self.known.get_mut(name)?;
        peer.metadata_version = None;
        peer.host_check = None;
        let member = peer.member.take();
        let is_unused = peer.link.is_none() && !peer.seed;
        if is_unused {
            self.known.remove(name);
        }
        let is_dead = |member: &Member| member.status == Status::Dead;
        if member.as_ref().is_some_and(is_dead) {
            self.counts.forget_dead();
        }
        Some((member, is_unused))
    }

    /// The number of members that are alive or suspect, this node included.
    pub(super) fn count(&self) -> u32 {
        self.counts.count()
    }

    /// Number of members that are alive.
    pub(super) fn alive(&self) -> usize {
        self.counts.alive as usize
    }

    /// Whether this node sees no majority of the last stable view.
    pub(super) fn minority(&self) -> bool {
        self.counts.minority()
    }

    /// Whether a majority of the last stable view has been heard from since a suspicion began.
    pub(super) fn has_majority_contact(&self, since: Instant) -> bool {
        let is_recent = |peer: &&Peer| peer.is(Status::Alive) && peer.last_seen >= since;
        let count = self.known.values().filter(is_recent).count();
        self.counts.is_majority(1 + count as u32)
    }

    /// Suspends dialling a node until `until`.
    pub(super) fn back_off(&mut self, name: &NodeName, until: Instant) {
        if let Some(peer) = self.known.get_mut(name) {
            peer.backoff_until = until;
            self.backoff_until = self.backoff_until.max(until);
        }
    }

    pub(super) fn in_backoff(&self, now: Instant, name: &NodeName) -> bool {
        let in_backoff = |peer: &Peer| peer.link.is_none() && now < peer.backoff_until;
        now < self.backoff_until && self.get(name).is_some_and(in_backoff)
    }

    /// Panics if an invariant is violated.
    #[cfg(any(test, debug_assertions))]
    pub(super) fn check(&self, me: &NodeName) {
        let count = self.known.len();
        assert!(count <= MAX_PEERS, "{count} peers, more than the limit");
        assert!(!self.known.contains_key(me), "this node is its own peer");
        let (mut alive, mut suspect) = (0, 0);
        for (name, peer) in &self.known {
            let Some(member) = &peer.member else {
                assert!(
                    peer.suspicion.is_none(),
                    "{name} is no member but suspected"
                );
                continue;
            };
            assert_eq!(member.node, *name, "{name} has another's entry");
            alive += u32::from(member.status == Status::Alive);
            suspect += u32::from(member.status == Status::Suspect);
            assert_eq!(
                peer.suspicion.is_some(),
                member.status == Status::Suspect,
                "{name} is {:?}",
                member.status
            );
        }
        self.counts.check(alive, suspect);
    }
}
