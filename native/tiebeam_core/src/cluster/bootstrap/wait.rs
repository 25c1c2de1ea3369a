//! The wait for one node, or for discovery: when it starts, how long it lasts, and when it is logged.

use super::awaited::{KnownNode, Missing};
use crate::membership::Reach;
use crate::raft::group::{Hold, Patience};
use crate::time::{Duration, Instant};

/// Maximum wait for the host that a sole voter has moved from. Discovery often lists that for a
/// while, and the wait only guards against a copied data directory.
const FORMER_HOST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a wait lasts before it is logged.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// How long after its reply a node may still name other members, and a peer's bootstrap may still be
/// unannounced.
pub(super) const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) since: Instant,
    pub(super) timeout: Duration,
    /// When the node replied, if only its announcement is still missing.
    pub(super) introduced: Option<Instant>,
    /// What the node lacked at the last check.
    pub(super) missing: Missing,
    /// When the node was first known to be down. A crash loop does not renew its time to boot.
    pub(super) down_since: Option<Instant>,
    /// Whether the wait outlasts the time to boot, because the node may hold the data.
    pub(super) is_extended: bool,
    pub(super) logged: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Recent,
    Delayed,
    TimedOut,
}

impl Wait {
    pub(super) const fn new(since: Instant) -> Self {
        Self {
            since,
            timeout: Patience::TIMEOUT,
            introduced: None,
            missing: Missing::Reply,
            down_since: None,
            is_extended: false,
            logged: Progress::Recent,
        }
    }

    /// Continues the `known` wait for a node, or starts one.
    pub(super) fn resume(
        known: Option<&Self>,
        now: Instant,
        node: &KnownNode,
        missing: Missing,
        patience: &Patience,
    ) -> Self {
        // These count from their own start, however long the node was awaited before. Where a
        // bootstrap needs consent, each host that arrives would only delay it again.
        let restarts = matches!(missing, Missing::Boot | Missing::Reset)
            || missing == Missing::Contacts && patience.needs_no_consent;
        let mut wait = match known {
            Some(known) if known.missing == missing || !restarts => *known,
            _ => Self::new(now),
        };
        wait.missing = missing;
        wait.down_since = known.and_then(|known| known.down_since);
        if missing == Missing::Boot && node.reach == Reach::Unconnected {
            wait.since = *wait.down_since.get_or_insert(wait.since);
        }
        let has_replied = matches!(missing, Missing::Announcement | Missing::Members);
        wait.introduced = has_replied.then(|| wait.introduced.unwrap_or(now));
        wait
    }

    /// Returns how long `node` is awaited. `Tiebeam.Leader` documents the same table.
    pub(super) fn timeout_for(&self, node: &KnownNode, patience: &Patience) -> Duration {
        let is_former_host = node.reach == Reach::Unconnected
            && (patience.former_name.as_ref()).is_some_and(|name| name.host() == node.name.host());
        let timeout = match self.missing {
            // It is down and may hold the data.
            _ if self.is_extended => patience.outage.map(|outage| outage.min(patience.listed)),
            // It is down, or has not started Tiebeam.
            Missing::Boot => patience.boot,
            // It holds the keys of a Raft group that has yielded.
            Missing::Reset => patience.reset,
            Missing::ClusterId => patience.other_cluster,
            // It cannot be reached.
            Missing::Reply if is_former_host => Some(FORMER_HOST_TIMEOUT),
            Missing::Reply if node.is_listed || node.has_log => Some(patience.listed),
            Missing::Reply if node.is_seed => Some(patience.configured),
            Missing::Reply => None,
            // It is still waiting, or bootstraps without this node.
            Missing::Contacts => (!node.is_stuck).then_some(patience.peer),
            // It has replied, so `ANNOUNCE_TIMEOUT` applies instead.
            Missing::Announcement | Missing::Members => None,
        };
        timeout.unwrap_or(Patience::TIMEOUT)
    }

    /// Returns who must not bootstrap while this wait for `node` lasts. Nodes that announced their
    /// waits for each other would never finish.
    pub(super) fn hold(&self, node: &KnownNode) -> Hold {
        match self.missing {
            Missing::Contacts | Missing::Members => Hold::Local,
            _ if node.is_configured => Hold::All,
            _ => Hold::Local,
        }
    }

    /// Whether the node does not run Tiebeam, and may hold the data.
    pub(super) fn is_for_data(&self) -> bool {
        self.is_extended && self.missing == Missing::Boot
    }

    /// When the wait ends, unless a reply ends it sooner.
    pub(super) fn expires_at(&self) -> Instant {
        match self.introduced {
            Some(at) => at + ANNOUNCE_TIMEOUT,
            None => self.since + self.timeout,
        }
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let times = [self.since + LOG_AFTER, self.expires_at()];
        let is_pending = |at: &Instant| *at > now && at.as_micros() < u64::MAX;
        times.into_iter().filter(is_pending).min()
    }

    /// Returns the progress of the wait if it has to be logged.
    pub(super) fn poll_progress(&mut self, now: Instant) -> Option<Progress> {
        let progress = match now.since(self.since) {
            _ if self.introduced.is_some() => return None,
            waited if waited >= self.timeout => Progress::TimedOut,
            waited if waited >= LOG_AFTER => Progress::Delayed,
            _ => Progress::Recent,
        };
        (core::mem::replace(&mut self.logged, progress) != progress).then_some(progress)
    }
}
