//! Chooses the peers that send a replica what it lacks, so that each entry arrives about once.
//!
//! Every peer that learns a replica's digests sends it what differs. An empty replica therefore
//! shows them to one peer, its *source*, and to the others only once it has that peer's children.
//! Likewise, it requests the history from a single peer.

use alloc::collections::BTreeSet;

use super::table::LATEST_TOMBSTONES;
use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// How long a source may send nothing before the next peer is asked too.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of sources. If that many have had little to send, duplicates cost less than
/// asking each peer in turn.
const MAX_SOURCES: usize = 3;

/// Maximum time that a replica waits for its own history before it passes on what it has. Ends a
/// cycle of replicas that wait for each other.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of unknown tombstones in one message which suggests that older ones are missing too. A
/// repair's latest few may already have arrived as writes.
const GAP_TOMBSTONES: usize = LATEST_TOMBSTONES * 3 / 4;

#[derive(Debug)]
struct Source {
    node: NodeName,
    until: Instant,
    has_sent_batch: bool,
}

/// The first download of the children.
#[derive(Debug, Default)]
pub(super) struct Children {
    source: Option<Source>,
    /// The current source and the earlier ones.
    asked: BTreeSet<NodeName>,
    is_done: bool,
}

impl Children {
    /// Whether a peer may learn this replica's digests.
    pub(super) fn admits(&self, node: &NodeName) -> bool {
        self.is_done || self.asked.contains(node)
    }

    pub(super) fn is_active(&self) -> bool {
        self.source.is_some()
    }

    pub(super) fn finish(&mut self) {
        self.is_done = true;
        self.source = None;
    }

    /// A replica that had children before it met any peer must not withhold them.
    pub(super) fn on_local_entry(&mut self) {
        if self.source.is_none() {
            self.finish();
        }
    }

    pub(super) fn on_batch(&mut self, now: Instant, from: &NodeName) {
        if let Some(source) = self.source.as_mut().filter(|source| source.node == *from) {
            source.until = now + SOURCE_TIMEOUT;
            source.has_sent_batch = true;
        }
    }

    /// Replaces a source that has finished or stalled. `ahead` lists the peers that this replica has
    /// not caught up with.
    pub(super) fn review<'a>(
        &mut self,
        now: Instant,
        mut ahead: impl Iterator<Item = &'a NodeName> + Clone,
    ) {
        if self.is_done {
            return;
        }
        if let Some(source) = &self.source {
            let has_finished = !ahead.clone().any(|node| *node == source.node);
            if !has_finished && now < source.until {
                return;
            }
            if (has_finished && source.has_sent_batch) || self.asked.len() >= MAX_SOURCES {
                return self.finish();
            }
        }
        let next = ahead.find(|node| !self.asked.contains(*node));
        self.asked.extend(next.cloned());
        self.source = next.map(|node| Source {
            node: node.clone(),
            until: now + SOURCE_TIMEOUT,
            has_sent_batch: false,
        });
    }
}

/// The download of the tombstones that repairs leave out.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// A peer whose repair has revealed a gap.
    candidate: Option<NodeName>,
    /// The peer that was asked, and when the wait for it ends.
    source: Option<(NodeName, Instant)>,
}

impl Tombstones {
    pub(super) fn source(&self, now: Instant) -> Option<&NodeName> {
        let (node, until) = self.source.as_ref()?;
        (now < *until).then_some(node)
    }

    pub(super) fn set_source(&mut self, now: Instant, node: Option<NodeName>) {
        self.candidate = None;
        self.source = node.map(|node| (node, now + HISTORY_TIMEOUT));
    }

    pub(super) fn on_unknown(&mut self, now: Instant, from: &NodeName, count: usize) {
        if count >= GAP_TOMBSTONES && self.source(now).is_none() {
            self.candidate = Some(from.clone());
        }
    }

    pub(super) fn is_candidate(&self, node: &NodeName) -> bool {
        self.candidate.as_ref() == Some(node)
    }
}
