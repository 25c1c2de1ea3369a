//! Tracks what this replica may lack after a join, a netsplit or a pause.
//!
//! It has caught up with a peer once that peer signals that it has sent all its children, or once
//! each of the peer's partitions has had the same digest here. They need not match at the same
//! time, which might never happen while children start and stop. Until then, the owner of such a
//! partition cannot tell that an id is free, and a new node must not accept traffic: a rollout
//! could stop the last node that has the children.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::mutation::Mutation;
use super::peer::{Peer, WRITE_PROBES};
use super::{Digests, Effect, Replica};
use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// Maximum time that a peer keeps a partition incomplete. Below the default timeout of a call.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Like [`MAX_WAIT`], for a new replica, which has all children to fetch, while the peer responds.
const MAX_FIRST_WAIT: Duration = Duration::from_secs(10);

/// Maximum duration of the first sync, so that no rollout hangs forever.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// How often incomplete partitions are reviewed, and the initial backoff between comparisons.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time that arriving entries postpone a comparison. Each comparison makes an earlier
/// release repeat the partition that it is sending.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(1);

/// How far this replica is behind one peer.
#[derive(Debug)]
struct Lag {
    since: Instant,
    /// When the partitions stop waiting.
    until: Instant,
    /// When the peer's node was last known to run its replica.
    confirmed: Instant,
    /// The partitions that have differed in every comparison, or `None` before the first.
    partitions: Option<BTreeSet<u32>>,
    /// Whether all partitions wait for the first comparison.
    is_expected: bool,
    /// Whether this replica was new when the lag began.
    is_first: bool,
    /// Whether the peer has just joined, and only its tombstones are known to differ.
    is_newcomer: bool,
    last_comparison: Instant,
    next_comparison: Option<Instant>,
}

impl Lag {
    fn backoff(&self, now: Instant) -> Duration {
        let backoff = Duration::from_micros(now.since(self.since).as_micros() / 8);
        backoff.clamp(POLL_INTERVAL, super::CHECK_INTERVAL)
    }

    fn delays(&self, now: Instant, partition: u32, peer: Option<&Peer>) -> bool {
        let until = match peer {
            Some(peer) if !peer.has_missed(WRITE_PROBES) => self.until,
            _ => self.confirmed + MAX_WAIT,
        };
        let partitions = self.partitions.as_ref();
        let differs = partitions.map_or(self.is_expected, |all| all.contains(&partition));
        now < until && differs && !self.is_newcomer
    }
}

/// A partition that was loaded on this node.
#[derive(Debug)]
struct Owner {
    /// Whether it was taken while a member that may still own it was awaited.
    is_provisional: bool,
    /// The last [`Effect::Complete`].
    reported: Option<bool>,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    lags: BTreeMap<NodeName, Lag>,
    owners: BTreeMap<u32, Owner>,
    /// Whether this replica has ever caught up with a peer.
    is_established: bool,
    pub(super) keeps_in_place: bool,
    first_sync_deadline: Option<Instant>,
    next_review: Option<Instant>,
}

impl CatchUp {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next_review
    }

    /// Whether this replica is fetching what a former peer has stored in its absence.
    pub(super) fn is_healing(&self) -> bool {
        let is_returning = |lag: &Lag| lag.is_expected && !lag.is_first;
        self.lags.values().any(is_returning)
    }

    /// The nodes that this replica has not caught up with, if they are known to run a replica.
    pub(super) fn ahead<'a>(
        &'a self,
        peers: &'a BTreeMap<NodeName, Peer>,
    ) -> impl Iterator<Item = &'a NodeName> + Clone {
        let lags = self.lags.iter();
        lags.filter(|(node, lag)| lag.partitions.is_some() || peers.contains_key(*node))
            .map(|(node, _)| node)
    }

    pub(super) fn is_behind(&self, node: &NodeName) -> bool {
        self.lags.contains_key(node)
    }

    fn is_new(&self) -> bool {
        !self.is_established || self.first_sync_deadline.is_some()
    }

    pub(super) fn on_peer_expected(&mut self, now: Instant, node: NodeName) {
        self.begin(now, node, MAX_WAIT, true);
    }

    /// An established replica does not wait for a newcomer, which rarely brings children.
    pub(super) fn on_peer_up(&mut self, now: Instant, node: NodeName) {
        if self.is_new() {
            return self.begin(now, node, MAX_FIRST_WAIT, true);
        }
        let is_expected = self.lags.get(&node).is_some_and(|lag| lag.is_expected);
        self.begin(now, node, MAX_WAIT, is_expected);
    }

    /// A handshake that is not a newcomer's first reveals an absence.
    pub(super) fn on_handshake(&mut self, now: Instant, node: NodeName) {
        let is_newcomer = self.lags.get(&node).is_some_and(|lag| lag.is_newcomer);
        self.on_peer_up(now, node.clone());
        if let Some(lag) = self.lags.get_mut(&node) {
            lag.is_newcomer &= is_newcomer;
        }
    }

    pub(super) fn on_batch(&mut self, now: Instant, node: &NodeName) {
        if let Some(lag) = self.lags.get_mut(node)
            && let Some(due) = lag.next_comparison
        {
            let postponed = (now + lag.backoff(now)).min(lag.last_comparison + MAX_POSTPONEMENT);
            lag.next_comparison = Some(due.max(postponed));
        }
    }

    pub(super) fn on_caught_up(&mut self, now: Instant, node: &NodeName) {
        self.is_established |= self.is_behind(node);
        self.forget(now, node);
    }

    fn begin(&mut self, now: Instant, node: NodeName, wait: Duration, is_expected: bool) {
        let lag = Lag {
            since: now,
            until: now + wait,
            confirmed: now,
            partitions: None,
            is_expected,
            is_first: self.is_new(),
            is_newcomer: !is_expected,
            last_comparison: now,
            next_comparison: None,
        };
        self.lags.insert(node, lag);
        self.next_review = Some(now);
    }

    pub(super) fn forget(&mut self, now: Instant, node: &NodeName) {
        self.lags.remove(node);
        self.next_review = Some(now);
    }
}

impl Replica {
    pub(super) fn on_full_load(&mut self, now: Instant, partition: u32, effects: &mut Vec<Effect>) {
        let owner = Owner {
            is_provisional: self.catch_up.keeps_in_place
                && !self.has_mutation(Mutation::StartsBesideSilentOwner),
            reported: None,
        };
        self.catch_up.owners.insert(partition, owner);
        self.review_catch_up(now, effects);
    }

    /// Narrows the lag behind a peer to the partitions that still differ.
    pub(super) fn compare(&mut self, now: Instant, node: &NodeName, theirs: &Digests) {
        let Some(lag) = self.catch_up.lags.get_mut(node) else {
            return;
        };
        let ours = self.table.digests(theirs.with_tombstones).partitions;
        lag.is_newcomer &= theirs.with_tombstones;
        lag.last_comparison = now;
        lag.next_comparison = Some(now + lag.backoff(now));
        let theirs = &theirs.partitions;
        let partitions = lag
            .partitions
            .get_or_insert_with(|| theirs.keys().copied().collect());
        partitions.retain(|at| theirs.contains_key(at) && theirs.get(at) != ours.get(at));
        if partitions.is_empty() {
            self.catch_up.on_caught_up(now, node);
        }
        self.catch_up.next_review = Some(now);
    }

    /// Requests the comparisons that are due, and reports which partitions are complete.
    pub(super) fn review_catch_up(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let ignores_lags = self.has_mutation(Mutation::DeniesEarly);
        let CatchUp { lags, owners, .. } = &mut self.catch_up;
        lags.retain(|node, lag| now < lag.until || self.peers.contains_key(node));
        for (node, lag) in &mut *lags {
            if lag.next_comparison.take_if(|at| *at <= now).is_some()
                && let Some(peer) = self.peers.get_mut(node)
            {
                peer.poll();
            }
        }
        let awaits_member = self.late_peers.is_waiting(now);
        let mut poll = None;
        for (&partition, owner) in owners {
            owner.is_provisional &= awaits_member;
            let delays = |(node, lag): (_, &Lag)| lag.delays(now, partition, self.peers.get(node));
            let is_behind = !ignores_lags && lags.iter().any(delays);
            let is_complete = !owner.is_provisional && !is_behind;
            if owner.reported.replace(is_complete) != Some(is_complete) {
                effects.push(Effect::Complete(partition, is_complete));
            }
            if !is_complete {
                poll = Some(now + POLL_INTERVAL);
            }
        }
        let comparisons = lags.values().filter_map(|lag| lag.next_comparison);
        self.catch_up.next_review = comparisons.chain(poll).min();
    }

    /// A member that does not answer is awaited only if no other has a replica. One that answers
    /// keeps the partitions waiting for its children, however slow its replica is.
    pub(super) fn check_first_sync(
        &mut self,
        now: Instant,
        replicas: &[NodeName],
        all_answered: bool,
        effects: &mut Vec<Effect>,
    ) {
        let CatchUp {
            lags,
            first_sync_deadline: deadline,
            ..
        } = &mut self.catch_up;
        for node in replicas {
            if let Some(lag) = lags.get_mut(node) {
                (lag.confirmed, lag.until) = (now, lag.until.max(now + MAX_WAIT));
            }
        }
        let has_caught_up = |node| self.peers.contains_key(node) && !lags.contains_key(node);
        let is_synced =
            replicas.iter().all(has_caught_up) && (all_answered || !replicas.is_empty());
        if is_synced || now >= *deadline.get_or_insert(now + FIRST_SYNC_TIMEOUT) {
            *deadline = None;
            // The other nodes that were expected have no replica.
            lags.retain(|node, _| self.peers.contains_key(node));
            effects.push(Effect::FirstSyncDone {
                timed_out: !is_synced,
            });
            self.review_catch_up(now, effects);
        }
    }
}
