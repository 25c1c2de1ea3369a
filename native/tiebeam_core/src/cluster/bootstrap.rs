//! Delays the bootstrap of a Raft group until no known node can already be in one.
//!
//! A node waits for its seeds, for the nodes that discovery found, and for every connected node and
//! member. The wait for one of them ends when it:
//!
//! - announces its Raft state. If it is in a group, this node joins that group. If it is
//!   bootstrapping one without this node, the wait lasts until that group exists;
//! - replies to the hello and to a ping but announces nothing, so it does not run Raft;
//! - is known not to run, or not to run Tiebeam. With a voter range, that may only mean that it is
//!   booting, so a listed node and a connected seed get time for that, unless the VM lacks
//!   Tiebeam's code. If the listed node may hold the data, see [`outage`](super::outage); or
//! - stays silent for [`TIMEOUT`]. There is no such timeout for a node that discovery still lists,
//!   nor, with a voter range, for a seed or for discovery itself.
//!
//! A seed or a listed node that keeps the keys of a group that has yielded is awaited until an
//! operator resets it. A new group would be ready, and its rollout would stop the only copies.
//!
//! A member that was declared dead may only be cut off. So a seed is awaited even then, and a node
//! that had a group's log is awaited without a timeout, until it is known to have exited or
//! discovery drops it.
//!
//! A listing can also be empty or stale, so a node waits until it has the [`Evidence`] it needs.
//!
//! While a node waits for a seed or a discovered node, it says so in its announcements and its
//! peers wait too. It is therefore enough that one of the new nodes knows the running cluster. They
//! give up on it after [`TIMEOUT`], so after a long wait the node first lets them report that.
//!
//! The same wait keeps traffic from a node without voters: see [`joining`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::joining::{self, Joining};
use super::listing::{Contact, Listing};
use super::outage::Outage;
use super::{Cluster, Phase};
use crate::diagnostic::Diagnostic;
use crate::discovery::{STARTUP_GRACE, is_other_family};
use crate::event::Event;
use crate::identity::NodeName;
use crate::leadership::group::{Announced, Evidence, Group, Hold};
use crate::membership::{MAX_PEERS, Membership, Reach, Status};
use crate::ready::Task;
use crate::time::{Duration, Instant};

/// Maximum wait for one silent node, or for discovery. It outlasts several connection attempts.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The same for the host that a sole voter has moved from. Discovery often lists that for a while,
/// and the wait only guards against a copied data directory.
const FORMER_HOST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a wait lasts before it is logged.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// How long after its reply a node may still name other members, and a peer's bootstrap may still be
/// unannounced.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a node may keep its peers waiting without the risk that they have given up on it.
const SHORT_HOLD: Duration = Duration::from_secs(15);

/// Interval between checks whether a connected, silent node runs Tiebeam at all.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Probe number of those checks. Their replies must not make a starting node a plain member.
pub(super) const CHECK_PROBE: u64 = u64::MAX;

/// Maximum number of peers for which every event is checked. A check visits all peers, so one per
/// message would make the cost of starting a large cluster cubic in its size.
const FEW_PEERS: usize = 8;

/// Maximum delay of a check with more peers.
const MAX_DEFERRAL: Duration = Duration::from_millis(100);

/// With more peers, how long a node may be silent before it is probed. Most are only busy
/// connecting to the others, and probes would add to their load.
const PROBE_DELAY: Duration = Duration::from_millis(400);

/// The state of the wait. It exists until this node is in a Raft group, or has joined without one.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    /// Whether the first [`Event::Woke`] has arrived. Existing connections are reported before it.
    started: bool,
    /// The wait for discovery.
    search: Option<Wait>,
    /// At most [`MAX_PEERS`] discovered nodes.
    discovered: BTreeSet<NodeName>,
    /// The wait for a listing that is [`Evidence`].
    unlisted: Option<Wait>,
    /// At most [`MAX_PEERS`] nodes that do not run Tiebeam, until their next connection.
    not_running: BTreeSet<NodeName>,
    /// The same for those among them that lack Tiebeam's code.
    without_tiebeam: BTreeSet<NodeName>,
    waits: BTreeMap<NodeName, Wait>,
    outage: Outage,
    /// Since when this node has asked its peers to wait, if it did at the last check.
    holds_peers_since: Option<Instant>,
    /// Until when peers that had given up on this node may announce a bootstrap of their own.
    grace_until: Instant,
    /// Whether the hold is due to the outage or to yielded keys, and to nothing that a sound release
    /// would overcome.
    pub(super) only_awaits_data: bool,
    /// The current hold, if checks may be deferred: there are many peers, and this node cannot take
    /// part in a bootstrap before the next check.
    deferring: Option<Hold>,
    next_check: Instant,
    deadline: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    since: Instant,
    timeout: Duration,
    /// When the node replied, if only its announcement is still missing.
    introduced: Option<Instant>,
    /// What the node lacked at the last check.
    missing: Missing,
    /// When the node was first known to be down. A crash loop does not renew its time to boot.
    down_since: Option<Instant>,
    /// Whether the [`Outage`] has extended the wait.
    is_extended: bool,
    logged: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Recent,
    Delayed,
    TimedOut,
}

impl Wait {
    const fn new(since: Instant) -> Self {
        Self {
            since,
            timeout: TIMEOUT,
            introduced: None,
            missing: Missing::Reply,
            down_since: None,
            is_extended: false,
            logged: Progress::Recent,
        }
    }

    /// When the wait ends, unless a reply ends it sooner.
    fn expires_at(&self) -> Instant {
        match self.introduced {
            Some(at) => at + ANNOUNCE_TIMEOUT,
            None => self.since + self.timeout,
        }
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        let times = [self.since + LOG_AFTER, self.expires_at()];
        let is_pending = |at: &Instant| *at > now && at.as_micros() < u64::MAX;
        times.into_iter().filter(is_pending).min()
    }

    /// Returns the progress of the wait if it has to be logged.
    fn poll_progress(&mut self, now: Instant) -> Option<Progress> {
        let progress = match now.since(self.since) {
            _ if self.introduced.is_some() => return None,
            waited if waited >= self.timeout => Progress::TimedOut,
            waited if waited >= LOG_AFTER => Progress::Delayed,
            _ => Progress::Recent,
        };
        (core::mem::replace(&mut self.logged, progress) != progress).then_some(progress)
    }
}

impl Bootstrap {
    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Records what an event says about whether a node runs Tiebeam.
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::Connected { to, .. } => {
                self.not_running.remove(to);
                self.without_tiebeam.remove(to);
                // The check may be deferred until the node is known to be booting again.
                if let Some(wait) = self.waits.get_mut(to) {
                    wait.missing = Missing::Reply;
                }
            }
            Event::NoProcess { node } => insert(&mut self.not_running, node.clone()),
            Event::Woke => self.started = true,
            _ => {}
        }
    }

    /// Whether `node` is a seed or was discovered.
    pub(super) fn is_configured(
        &self,
        node: &NodeName,
        listing: &Listing,
        membership: &Membership,
    ) -> bool {
        self.discovered.contains(node) || listing.contains(node) || membership.is_seed(node)
    }

    /// Whether `node` is listed, and does not run Tiebeam.
    pub(super) fn is_down(&self, node: &NodeName) -> bool {
        self.outage.is_down(node)
    }

    /// What has been delaying the bootstrap for long enough to be logged.
    pub(super) fn delay(&self) -> Option<Diagnostic> {
        let is_delayed =
            |wait: &&Wait| wait.logged == Progress::Delayed && wait.introduced.is_none();
        let search = self.search.as_ref().filter(is_delayed);
        let waits = || self.waits.iter().filter(|(_, wait)| is_delayed(wait));
        let yielded = waits().filter(|(_, wait)| wait.missing == Missing::Reset);
        let yielded: Vec<NodeName> = yielded.map(|(node, _)| node.clone()).collect();
        if !yielded.is_empty() {
            return Some(Diagnostic::BootstrapAwaitsReset(yielded));
        }
        let is_unreached = |wait: &Wait| !wait.is_extended && wait.timeout == Duration::MAX;
        let is_down = |wait: &Wait| wait.is_extended && wait.missing == Missing::Boot;
        if search.is_none()
            && waits().any(|(_, wait)| is_down(wait))
            && !waits().any(|(_, wait)| is_unreached(wait))
        {
            let down = waits().filter(|(_, wait)| is_down(wait));
            let down = down.map(|(node, _)| node.clone());
            return Some(Diagnostic::BootstrapAwaitsData(down.collect()));
        }
        let timeouts = waits()
            .map(|(_, wait)| wait)
            .chain(search)
            .map(|wait| wait.timeout);
        match timeouts.max() {
            Some(timeout) => Some(Diagnostic::BootstrapDelayed {
                nodes: waits().map(|(node, _)| node.clone()).collect(),
                discovery: search.is_some(),
                timeout,
            }),
            None => self
                .unlisted
                .as_ref()
                .filter(is_delayed)
                .map(|_| Diagnostic::BootstrapUnlisted),
        }
    }

    /// Schedules a check at `at`, unless one is due sooner.
    pub(super) fn check_by(&mut self, at: Instant) {
        self.deadline = Some(self.deadline.map_or(at, |due| due.min(at)));
    }

    /// Returns the log messages for the waits that have become long or timed out.
    fn poll_progress(&mut self, now: Instant) -> impl Iterator<Item = Diagnostic> + use<> {
        let search = self
            .search
            .as_mut()
            .and_then(|wait| wait.poll_progress(now));
        let unlisted = self
            .unlisted
            .as_mut()
            .and_then(|wait| wait.poll_progress(now));
        let mut is_delayed = [search, unlisted].contains(&Some(Progress::Delayed));
        let mut timed_out = Vec::new();
        for (node, wait) in &mut self.waits {
            match wait.poll_progress(now) {
                Some(Progress::Delayed) => is_delayed = true,
                Some(Progress::TimedOut) => timed_out.push(node.clone()),
                Some(Progress::Recent) | None => {}
            }
        }
        let delayed = is_delayed.then(|| self.delay()).flatten();
        let discovery = [search, unlisted].contains(&Some(Progress::TimedOut));
        let timed_out =
            (discovery || !timed_out.is_empty()).then_some(Diagnostic::BootstrapTimedOut {
                nodes: timed_out,
                discovery,
            });
        delayed.into_iter().chain(timed_out)
    }
}

/// Inserts a node, unless the set has [`MAX_PEERS`].
pub(super) fn insert(nodes: &mut BTreeSet<NodeName>, node: NodeName) {
    if nodes.len() < MAX_PEERS {
        nodes.insert(node);
    }
}

impl Cluster {
    /// Enables the hold, if no event has been handled yet.
    pub(super) fn enable_bootstrap_hold(&mut self) {
        if self.phase == Phase::New && (self.group.is_some() || self.joining.is_some()) {
            self.has_contacts = true;
            self.bootstrap.get_or_insert_default();
        }
    }

    /// Records a report about a single node, or that the listing has changed.
    pub(super) fn review_contacts(&mut self, now: Instant, contact: Option<Contact>) {
        let Some(bootstrap) = &mut self.bootstrap else {
            return;
        };
        let search = bootstrap.search.unwrap_or(Wait::new(now));
        bootstrap.search = self.listing.is_searching.then_some(search);
        let me = &self.membership.me().node;
        match contact {
            Some(Contact::Found(node))
                if node != *me && !is_other_family(me.host(), node.host()) =>
            {
                insert(&mut bootstrap.discovered, node);
            }
            Some(Contact::NotRunning(node)) => insert(&mut bootstrap.not_running, node),
            Some(Contact::Unreachable(node)) => {
                bootstrap.not_running.remove(&node);
                if let Some(wait) = bootstrap.waits.get_mut(&node) {
                    wait.down_since = None;
                }
            }
            Some(Contact::WithoutTiebeam(node)) => insert(&mut bootstrap.without_tiebeam, node),
            _ => {}
        }
        // Several reports may belong together, so the next event evaluates them.
        bootstrap.check_by(match bootstrap.deferring {
            Some(Hold::All) => self.now + MAX_DEFERRAL,
            _ => self.now,
        });
    }

    /// Whether this node is looking for its Raft group, or without voters for its cluster. When
    /// that becomes true again, the driver must repeat its reports about single nodes.
    pub const fn wants_contacts(&self) -> bool {
        self.bootstrap.is_some()
    }

    /// Waits for contacts again, if this node has left a Raft group that has ended.
    pub(super) fn restart_bootstrap(&mut self, now: Instant) {
        if self.has_contacts
            && self.bootstrap.is_none()
            && self.group.as_ref().is_some_and(Group::may_bootstrap)
        {
            self.bootstrap = Some(Bootstrap {
                started: true,
                search: self.listing.is_searching.then(|| Wait::new(now)),
                deadline: Some(now),
                ..Bootstrap::default()
            });
        }
    }

    /// Defers the check that follows `event`, or returns `false` if it must run now. Lifting a hold
    /// late is safe, but peers must learn of a new wait for a configured node immediately.
    pub(super) fn defer_bootstrap_check(&mut self, event: &Event) -> bool {
        let Some(bootstrap) = &mut self.bootstrap else {
            return false;
        };
        let group = self.group.as_ref();
        let is_known = |node| group.is_none_or(|group| group.announced(node) != Announced::No);
        let defers = bootstrap.deferring.is_some_and(|hold| match event {
            Event::Woke | Event::Observed { .. } => true,
            Event::Received { from, .. } if is_known(from) => true,
            Event::Received { from: node, .. } | Event::Connected { to: node, .. } => {
                hold == Hold::All || !bootstrap.is_configured(node, &self.listing, &self.membership)
            }
            _ => false,
        });
        if defers {
            bootstrap.check_by(self.now + MAX_DEFERRAL);
        }
        defers
    }

    /// Warns once if this node has waited for a Raft group for longer than its peers need to start.
    pub(super) fn check_stalled_bootstrap(&mut self, now: Instant) {
        let since = self.group.as_ref().and_then(Group::waiting_since);
        if since.is_some_and(|since| now.since(since) >= STARTUP_GRACE)
            && since != self.stalled_since
            && let Some(reason) = self.view().unavailable_reason()
        {
            self.stalled_since = since;
            self.log(Diagnostic::BootstrapStalled(reason));
        }
    }

    /// Updates the Raft group's bootstrap hold, or ends the wait of a node without voters.
    pub(super) fn check_bootstrap(&mut self, now: Instant) {
        let Some(bootstrap) = &mut self.bootstrap else {
            return;
        };
        if let Some(group) = self.group.as_mut().filter(|group| !group.may_bootstrap()) {
            // The hold applies if this node ever starts over.
            group.hold_bootstrap(now, Hold::All);
            let mut abandoned = core::mem::take(&mut bootstrap.outage.overdue);
            let waits = bootstrap.waits.iter();
            let timed_out = waits.filter(|(_, wait)| wait.logged == Progress::TimedOut);
            abandoned.extend(timed_out.map(|(node, _)| node.clone()));
            abandoned.retain(|node| !group.is_empty_peer(node));
            if group.has_bootstrapped() && !abandoned.is_empty() {
                self.log(Diagnostic::BootstrappedWithout(Vec::from_iter(abandoned)));
            }
            self.bootstrap = None;
            return;
        }
        let (group, joining) = (self.group.as_ref(), self.joining.as_ref());
        let me = &self.membership.me().node;
        let mut nodes: BTreeMap<&NodeName, Reach> = self.membership.reach().collect();
        for node in &bootstrap.discovered {
            nodes.entry(node).or_insert(Reach::Unconnected);
        }
        let has_exited = |node: &NodeName| {
            let member = self.membership.peer_member(node);
            self.listing.exited.contains(node)
                || member.is_some_and(|member| member.status == Status::Left)
        };
        let log_holders: BTreeSet<NodeName> = (group.into_iter().flat_map(Group::lost_log_holders))
            .filter(|node| self.membership.is_seed(node) || !self.listing.has_dropped(node))
            .cloned()
            .collect();
        let cut_off =
            (self.membership.seeds().chain(&log_holders)).filter(|node| !has_exited(node));
        // A listed node may have restarted since it left or exited.
        for node in self.listing.awaited(me).chain(cut_off) {
            if node != me && !self.membership.is_connected(node) {
                nodes.insert(node, Reach::Unconnected);
            }
        }
        let many = nodes.len() > FEW_PEERS;
        let patience = match joining {
            Some(joining) => joining.patience(self.checks.bootstrap_timeout),
            None => group.map(Group::patience).unwrap_or_default(),
        };
        let is_current = |node: &NodeName| match group {
            _ if node == me => true,
            Some(group) => group.is_outside(node),
            None => self.membership.is_connected(node),
        };
        if joining.is_some_and(Joining::has_found_cluster) {
            bootstrap.search = None;
        }
        let is_unlisted =
            (self.listing.latest.as_ref()).is_some_and(|nodes| match patience.evidence {
                Evidence::None => false,
                Evidence::AnyNode => self.listing.awaited(me).next().is_none(),
                Evidence::CurrentNode => !nodes.iter().any(is_current),
            });
        bootstrap.unlisted = is_unlisted.then(|| bootstrap.unlisted.unwrap_or(Wait::new(now)));
        for wait in bootstrap.search.iter_mut().chain(&mut bootstrap.unlisted) {
            wait.timeout = patience.configured.unwrap_or(TIMEOUT);
        }
        let lasts = |wait: Option<Wait>| wait.is_some_and(|wait| now < wait.expires_at());
        let mut hold = match (lasts(bootstrap.search), lasts(bootstrap.unlisted)) {
            (true, _) => Hold::All,
            (_, true) if patience.evidence == Evidence::CurrentNode => Hold::All,
            _ if !bootstrap.started => Hold::Local,
            (_, true) => Hold::Unlisted,
            (false, false) => Hold::None,
        };
        let cautious_group = group.filter(|_| patience.outage.is_some());
        if let Some((group, timeout)) = group.zip(patience.outage) {
            bootstrap.outage.review(
                &self.listing,
                &self.membership,
                group,
                &bootstrap.not_running,
                &bootstrap.without_tiebeam,
            );
            let has_timed_out =
                |wait: &Wait| now.since(wait.down_since.unwrap_or(wait.since)) >= timeout;
            (bootstrap.outage)
                .stop_following_peers(|node| bootstrap.waits.get(node).is_some_and(has_timed_out));
        }
        let mut has_other_reason = hold != Hold::None;
        let (mut waits, mut silent, mut unacked) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut postponed = None;
        for (node, reach) in nodes {
            let has_log = log_holders.contains(node);
            let configured =
                has_log || bootstrap.is_configured(node, &self.listing, &self.membership);
            let not_running = bootstrap.not_running.contains(node);
            let (is_listed, is_seed) = (self.listing.contains(node), self.membership.is_seed(node));
            // A seed that refuses connections may not exist at all.
            let may_be_booting = patience.boot.is_some()
                && (is_listed || is_seed && reach == Reach::Silent)
                && !bootstrap.without_tiebeam.contains(node);
            let is_current = is_seed || configured && !self.listing.has_dropped(node);
            let missing = match group {
                Some(group)
                    if is_current && patience.reset.is_some() && group.awaits_reset(node) =>
                {
                    Some(Missing::Reset)
                }
                Some(group) => missing(group, node, reach, configured, not_running)
                    .filter(|&missing| missing != Missing::Boot || may_be_booting),
                None if not_running && matches!(reach, Reach::Unconnected | Reach::Silent) => None,
                None => {
                    joining.and_then(|it| it.missing(&self.membership, &self.registry, node, reach))
                }
            };
            let may_name_others = patience.needs_no_consent
                && !matches!(reach, Reach::Absent | Reach::Left)
                && group.is_some_and(|group| group.announced(node) == Announced::Yes);
            let Some(missing) = missing.or(may_name_others.then_some(Missing::Members)) else {
                continue;
            };
            let is_booting = missing == Missing::Boot;
            let known = bootstrap.waits.remove(node);
            let down_since = known.and_then(|wait| wait.down_since);
            let known = known.filter(|wait| wait.missing == missing || !missing.starts_wait());
            let mut wait = known.unwrap_or(Wait::new(now));
            wait.down_since = down_since;
            if is_booting && reach == Reach::Unconnected {
                wait.since = *wait.down_since.get_or_insert(wait.since);
            }
            let has_replied = matches!(missing, Missing::Announcement | Missing::Members);
            wait.introduced = has_replied.then(|| wait.introduced.unwrap_or(now));
            wait.missing = missing;
            let is_former_host = reach == Reach::Unconnected
                && (patience.former_name.as_ref()).is_some_and(|name| name.host() == node.host());
            let is_overdue =
                is_booting && (patience.boot).is_some_and(|boot| now.since(wait.since) >= boot);
            let may_drop = self.listing.may_drop(node);
            // Nodes that wait for the same hosts finish together. If they had given up on each other
            // by then, each would bootstrap.
            if missing == Missing::Contacts
                && patience.stays_with_peers
                && (bootstrap.holds_peers_since.is_some() || wait.is_extended)
            {
                wait.since = now;
            }
            let outage_hold = (cautious_group.filter(|_| may_drop))
                .and_then(|group| bootstrap.outage.hold(group, node, missing, is_overdue));
            wait.is_extended = outage_hold.is_some();
            let timeout = match missing {
                _ if wait.is_extended => patience.listed.min(patience.outage),
                Missing::Boot => patience.boot,
                Missing::Reset => patience.reset,
                Missing::Reply if is_former_host => Some(FORMER_HOST_TIMEOUT),
                Missing::Reply if is_listed || has_log => patience.listed,
                Missing::Reply if is_seed => patience.configured,
                _ => None,
            };
            wait.timeout = timeout.unwrap_or(TIMEOUT);
            if now < wait.expires_at() {
                let shared = configured && !matches!(missing, Missing::Contacts | Missing::Members);
                let usual_hold = if shared { Hold::All } else { Hold::Local };
                hold = hold.max(outage_hold.unwrap_or(usual_hold));
                let is_down = is_booting
                    && (is_overdue
                        || reach == Reach::Unconnected
                        || bootstrap.outage.is_down(node));
                has_other_reason |=
                    !is_down && !matches!(missing, Missing::Contacts | Missing::Reset);
                if many && now < wait.since + PROBE_DELAY {
                    postponed = Some(now + MAX_DEFERRAL);
                } else if reach == Reach::Silent && !is_booting {
                    silent.push(node);
                } else if (reach, missing) == (Reach::Introduced, Missing::Reply) {
                    unacked.push(node.clone());
                }
            }
            waits.insert(node.clone(), wait);
        }
        let held_since = bootstrap.holds_peers_since;
        bootstrap.holds_peers_since = (hold == Hold::All).then(|| held_since.unwrap_or(now));
        if held_since.is_some_and(|since| now.since(since) > SHORT_HOLD)
            && group.is_some_and(Group::has_announced_peers)
        {
            bootstrap.grace_until = now + ANNOUNCE_TIMEOUT;
        }
        let grace = (now < bootstrap.grace_until).then_some(bootstrap.grace_until);
        if grace.is_some() {
            hold = hold.max(Hold::Local);
        }
        let passive = hold != Hold::None || !group.is_some_and(Group::may_be_initial_voter);
        bootstrap.deferring = (bootstrap.started && many && passive).then_some(hold);
        let awaits_data = |wait: &Wait| wait.is_extended || wait.missing == Missing::Reset;
        bootstrap.only_awaits_data = !has_other_reason && waits.values().any(awaits_data);
        bootstrap.waits = waits;

        if !silent.is_empty() && now >= bootstrap.next_check {
            bootstrap.next_check = now + CHECK_INTERVAL;
            let checks = silent.iter().map(|&node| Task::Observe {
                node: node.clone(),
                probe: CHECK_PROBE,
            });
            self.ready.tasks.extend(checks);
        }
        let next_check = (!silent.is_empty()).then_some(bootstrap.next_check);
        let waits = bootstrap
            .waits
            .values()
            .chain(&bootstrap.search)
            .chain(&bootstrap.unlisted);
        let deadlines = waits.filter_map(|wait| wait.deadline(now));
        let start = (!bootstrap.started).then_some(now);
        bootstrap.deadline = deadlines
            .chain(next_check)
            .chain(postponed)
            .chain(grace)
            .chain(start)
            .min();

        for node in &unacked {
            self.membership.ping(now, node, &mut self.ready);
        }
        let progress = bootstrap.poll_progress(now);
        if let Some(group) = &mut self.group {
            group.hold_bootstrap(now, hold);
            return progress.for_each(|diagnostic| self.log(diagnostic));
        }
        progress.for_each(|diagnostic| self.log(joining::reword(diagnostic)));
        match hold {
            Hold::None => self.accept_traffic(),
            _ => self.continue_joining(now),
        }
    }
}

/// The outstanding response from another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    /// Any reply.
    Reply,
    /// The start of Tiebeam, which does not run there now.
    Boot,
    /// The announcement that follows its hello if it runs Raft.
    Announcement,
    /// The replies that it is waiting for itself, or the outcome of its bootstrap.
    Contacts,
    /// The other members that it knows, which may be about to bootstrap without anyone's consent.
    Members,
    /// Its reset, because it keeps the keys of a Raft group that has yielded.
    Reset,
}

impl Missing {
    /// Whether the wait for this counts from its own start, however long the node was awaited before.
    const fn starts_wait(self) -> bool {
        matches!(self, Self::Boot | Self::Contacts | Self::Reset)
    }
}

fn missing(
    group: &Group,
    node: &NodeName,
    reach: Reach,
    configured: bool,
    not_running: bool,
) -> Option<Missing> {
    match (group.announced(node), reach) {
        (_, Reach::Left) => Some(Missing::Boot),
        (Announced::Yes, _) | (_, Reach::Absent) => None,
        (Announced::Waiting, _) => Some(Missing::Contacts),
        // It may have stalled between its hello and its announcement.
        (Announced::No, Reach::Introduced) => Some(Missing::Reply),
        (Announced::No, Reach::Acked) => Some(Missing::Announcement),
        // A hidden node that runs Tiebeam sends the first hello.
        (Announced::No, Reach::Client) => configured.then_some(Missing::Announcement),
        (Announced::No, Reach::Unconnected | Reach::Silent) => Some(match not_running {
            true => Missing::Boot,
            false => Missing::Reply,
        }),
    }
}
