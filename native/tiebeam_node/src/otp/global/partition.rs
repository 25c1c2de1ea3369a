//! Prevents overlapping partitions: a node that any peer cannot reach is removed from the cluster,
//! and may rejoin later.
//!
//! A node that loses a connection reports it to all others (`lost_connection`). Each forwards the
//! report once, and removes the lost node (`remove_connection`), which then closes the connection.
//! A node is therefore connected to either all nodes in a partition, or none. Source: `global.erl`,
//! "Prevent Overlapping Partitions Algorithm".

use std::collections::BTreeMap;

use tiebeam_core::{Duration, Instant};
use tiebeam_wire::{Atom, Term};

use super::machine::{Action, Machine};
use super::messages::{Message, VERSION_PARTITIONS};
use crate::util::log::{info, warn};

/// How long a report is kept for deduplication.
const DEDUP_WINDOW: Duration = Duration::from_secs(3600);

/// Maximum number of reports kept, at one per ordered pair of nodes. Beyond it, the oldest is
/// evicted.
const REPORTS_MAX: usize = 1 << 16;

/// The initial and maximum backoff between rejoin attempts, and how long to keep trying.
const MIN_REJOIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_REJOIN_BACKOFF: Duration = Duration::from_secs(30);
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// The connections that other nodes, or this one, reported as lost.
#[derive(Debug, Default)]
pub(super) struct Reports {
    by_pair: BTreeMap<(Atom, Atom), Report>,
    /// The sequence number of this node's last report.
    pub(super) operation: i64,
}

#[derive(Debug)]
struct Report {
    creation: Term,
    operation: i64,
    at: Instant,
}

impl Reports {
    /// Records a report, and returns whether it is new.
    fn is_new(&mut self, pair: (Atom, Atom), creation: Term, operation: i64, now: Instant) -> bool {
        let known = self.by_pair.get(&pair);
        if known.is_some_and(|known| known.creation == creation && operation <= known.operation) {
            return false;
        }
        self.by_pair
            .retain(|_, report| now.since(report.at) < DEDUP_WINDOW);
        if self.by_pair.len() >= REPORTS_MAX {
            let oldest = self.by_pair.iter().min_by_key(|(_, report)| report.at);
            if let Some(oldest) = oldest.map(|(pair, _)| pair.clone()) {
                self.by_pair.remove(&oldest);
            }
        }
        let report = Report {
            creation,
            operation,
            at: now,
        };
        self.by_pair.insert(pair, report);
        true
    }
}

/// The state of attempts to rejoin a lost cluster.
#[derive(Debug, Default)]
pub(super) struct Rejoin {
    /// Previously known nodes, and when each was lost.
    lost: BTreeMap<Atom, Instant>,
    next: Option<Instant>,
    attempts: u32,
}

impl Rejoin {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Stops the rejoin attempts, because a node is known again.
    pub(super) fn cancel_rejoin(&mut self, node: &Atom) {
        self.lost.remove(node);
        self.next = None;
    }
}

/// How a node was lost.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Loss {
    /// The connection closed, or could not be established.
    Disconnected,
    /// The node is removed from the partition; its connection closes later.
    Removed,
}

impl Machine {
    /// Forgets a node. Source: `global:handle_nodedown/3`.
    pub(super) fn lose(&mut self, node: &Atom, loss: Loss) {
        let joining = self
            .sessions
            .get(node)
            .is_some_and(|session| session.peer_hello.is_some());
        let was_known = self.known.contains_key(node) || joining;
        match loss {
            // Its nodedown arrives later, and must not be reported.
            Loss::Removed if self.connected.contains(node) => {
                self.removing.insert(node.clone());
            }
            Loss::Removed => {}
            Loss::Disconnected => {
                if !self.removing.remove(node) {
                    self.report_loss(node);
                }
            }
        }
        self.dialling.remove(node);
        self.cancel_session(node);
        self.known.remove(node);
        self.merged.remove(node);
        self.synced.remove(node);
        if was_known && self.config.rejoin {
            self.rejoin.lost.insert(node.clone(), self.now);
        }
        self.remove_from_syncers(node);
        self.plan_rejoin();
    }

    fn report_loss(&mut self, lost: &Atom) {
        if !self.prevents_overlap() {
            return;
        }
        self.reports.operation += 1;
        let report = Message::LostConnection {
            reporter: self.config.node.clone(),
            creation: Term::from(self.config.creation),
            operation: self.reports.operation,
            lost: lost.clone(),
        };
        self.broadcast_except(lost, &report);
    }

    fn prevents_overlap(&self) -> bool {
        self.config.connect_all && self.config.prevent_overlapping_partitions
    }

    /// Sends a message to all other known or joining nodes except `except`, without connecting.
    fn broadcast_except(&mut self, except: &Atom, message: &Message) {
        let joining = self.sessions.iter().filter_map(|(node, session)| {
            let hello = session.peer_hello.as_ref()?;
            Some((node.clone(), hello.version))
        });
        let all: BTreeMap<Atom, i64> = joining.chain(self.known_list()).collect();
        for (node, version) in all {
            if node != *except && version >= VERSION_PARTITIONS {
                self.send_connected(&node, message.clone());
            }
        }
    }

    fn is_potentially_known(&self, node: &Atom) -> bool {
        let session = self.sessions.get(node);
        self.known.contains_key(node) || session.is_some_and(|session| session.peer_hello.is_some())
    }

    /// Handles `lost_connection` from a peer.
    pub(super) fn reported_lost(
        &mut self,
        reporter: Atom,
        creation: Term,
        operation: i64,
        lost: Atom,
    ) {
        if !self.prevents_overlap() {
            return;
        }
        let pair = (reporter.clone(), lost.clone());
        if !self
            .reports
            .is_new(pair, creation.clone(), operation, self.now)
        {
            return;
        }
        let report = Message::LostConnection {
            reporter: reporter.clone(),
            creation,
            operation,
            lost: lost.clone(),
        };
        self.broadcast_except(&reporter, &report);
        // If this node is the lost one, all others remove it, and it removes only the reporter.
        let removed = match lost == self.config.node {
            true => reporter,
            false => lost,
        };
        if removed == self.config.node || !self.is_potentially_known(&removed) {
            return;
        }
        if self.version_of(&removed) < VERSION_PARTITIONS {
            self.act(Action::Disconnect {
                node: removed.clone(),
            });
        } else {
            let message = Message::RemoveConnection {
                node: self.config.node.clone(),
            };
            self.send_connected(&removed, message);
        }
        // This also happens when a node stops, and another peer notices first. If the node is
        // still running, it warns when it gets the request.
        info!(
            "'global' at node {} requested disconnect from node {removed} in order to prevent \
             overlapping partitions",
            self.config.node
        );
        self.lose(&removed, Loss::Removed);
    }

    /// Handles `remove_connection` from a peer.
    pub(super) fn removed_by(&mut self, node: &Atom) {
        if !self.is_potentially_known(node) {
            // The nodes removed each other simultaneously. In OTP 25, each would wait forever for
            // the other to close the connection.
            if self.removing.contains(node) {
                self.act(Action::Disconnect { node: node.clone() });
            }
            return;
        }
        self.act(Action::Disconnect { node: node.clone() });
        warn!(
            "'global' at node {} disconnected node {node} in order to prevent \
             overlapping partitions",
            self.config.node
        );
        self.lose(node, Loss::Removed);
    }

    /// Schedules a rejoin attempt if this node has lost all of its peers.
    fn plan_rejoin(&mut self) {
        let rejoin = &mut self.rejoin;
        if self.known.is_empty() && !rejoin.lost.is_empty() && rejoin.next.is_none() {
            rejoin.next = Some(self.now + self.random.jitter(MIN_REJOIN_BACKOFF));
            rejoin.attempts = 0;
        }
    }

    /// Dials one of the lost nodes, if an attempt is due.
    pub(super) fn run_rejoin(&mut self) {
        let (now, rejoin) = (self.now, &mut self.rejoin);
        if rejoin.next.is_none_or(|next| next > now) {
            return;
        }
        rejoin
            .lost
            .retain(|_, since| now.since(*since) < REJOIN_TIMEOUT);
        let chosen = self.random.below(rejoin.lost.len() as u64) as usize;
        let Some(node) = rejoin.lost.keys().nth(chosen).cloned() else {
            info!("gave up trying to rejoin the cluster");
            rejoin.next = None;
            return;
        };
        rejoin.attempts += 1;
        let delay = MIN_REJOIN_BACKOFF.doubled(rejoin.attempts, MAX_REJOIN_BACKOFF);
        rejoin.next = Some(now + self.random.jitter(delay));
        if !self.connected.contains(&node) {
            info!(%node, "trying to rejoin the cluster");
            self.act(Action::Connect { node });
        }
    }
}
