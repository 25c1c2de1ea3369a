//! The interface between a manager and the runners of its slots.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_core::placement::release::Mode;
use tiebeam_wire::Term;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::crash_loops::CrashLoops;
use super::lease::Lease;
use super::queue;
use super::settings::AdminRequestTerm;
use super::spec::Spec;
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::util::log::warn;
use crate::util::panic::caught;

/// Cleanup timeout after a lost claim: under an eighth of the minimum session TTL. This node learns
/// of the loss a quarter of a TTL before another node can acquire the claim, and half of that
/// margin is reserved for clock drift.
pub(crate) const LOST_CLAIM_TIMEOUT: Duration = Duration::from_millis(50);

/// Maximum number of queued calls per slot, and also of concurrent ones: more than enough to
/// saturate a node.
pub(crate) const MAX_CALLS: usize = 1024;

/// The work that a node runs for its slots. An internal trait, implemented by each placement
/// pattern. The manager uses it as a trait object, so that it is compiled only once.
pub(crate) trait Work: Send + Sync + 'static {
    /// Whether the work reads its requests as Rust values, so that large ones may be
    /// [deferred](Term::is_deferred).
    fn reads_typed_requests(&self) -> bool {
        false
    }

    /// Runs a slot until it is released. Returns an error if its work failed or was killed. None of
    /// the work is running after this returns, and dropping the future cancels it.
    fn run(self: Arc<Self>, slot: Slot, spec: Arc<Spec>) -> BoxFuture<'static, Result<(), Term>>;

    /// Runs in the manager's process for as long as that lives.
    fn background(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(std::future::pending())
    }

    /// Whether this node must leave all slots to others. Called at each read of the tables.
    fn is_excluded(&self) -> bool {
        false
    }

    /// Takes the casts that wait on this node for a slot, if no node is left to claim it.
    fn take_stranded_casts(&self, spec: &Spec) -> Vec<Term> {
        let _ = spec;
        Vec::new()
    }

    /// Called before the manager exits.
    fn stopped(&self) {}

    /// Called when this node starts or stops following the slot.
    fn follow(&self, slot: u32, follows: bool) -> BoxFuture<'_, ()> {
        let _ = (slot, follows);
        Box::pin(async {})
    }

    /// Called as soon as a release begins, even if the slot's work is blocking a thread. Must not
    /// block.
    fn closed(&self, slot: u32) {
        let _ = slot;
    }

    /// Takes a call that is for the work as a whole. Returns the caller of any other.
    fn serve(&self, spec: &Spec, request: &Term, from: ReplyTo) -> Option<ReplyTo> {
        let _ = (spec, request);
        Some(from)
    }

    /// Parses a call as an admin request, or returns an immediate reply as `Err`. Returns `None` if
    /// the call is for a slot.
    fn parse_admin_request(&self, request: &Term) -> Option<Result<AdminRequest, Term>> {
        AdminRequest::parse(request).map(Ok)
    }
}

/// Identifies a runner. A slot may have a detached one besides its current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunnerId {
    pub(crate) slot: usize,
    pub(crate) serial: u64,
}

/// A slot, as its runner sees it.
pub(crate) struct Slot {
    pub(crate) id: RunnerId,
    pub(crate) lease: Arc<Lease>,
    pub(crate) control: watch::Receiver<RunnerControl>,
    pub(crate) requests: queue::Receiver,
    pub(crate) reports: mpsc::Sender<(RunnerId, Report)>,
    pub(crate) crash_loops: Arc<CrashLoops>,
}

impl Slot {
    pub(crate) fn number(&self) -> u32 {
        self.id.slot as u32
    }
}

/// A runner's message to the slot reconciler.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Report {
    /// The slot is failing here, and should move to another node.
    Relocate,
    /// The runner declines an optional release.
    Decline,
    /// The runner would now accept an optional release.
    Movable,
    /// The runner gives up the slot's claim, but keeps running.
    Detach,
    /// Whether a detached runner has finished its move, and only keeps work that stays.
    Settled(bool),
    /// The released runner takes its state, or has stored a part of it.
    Saving,
}

/// Why a node releases a partition or worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReleaseReason {
    /// The claim was lost, and another node may acquire it imminently.
    Lost,
    /// The slot is moving to another node.
    Rebalance,
    /// This node is draining or leaving the cluster.
    Drain,
}

/// Control signals for a slot's runner.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RunnerControl {
    /// Release the slot, for this reason.
    pub(crate) release: Option<ReleaseReason>,
    /// Whether the runner may decline the release.
    pub(crate) is_optional: bool,
    /// When the stop began, if the release is part of one.
    pub(crate) stop_began: Option<Instant>,
    /// Stop immediately.
    pub(crate) kill: bool,
}

impl RunnerControl {
    /// How urgent a graceful release is now.
    pub(crate) fn mode(&self, spec: &Spec) -> Mode {
        match self.stop_began {
            Some(began) => Mode::Stop(spec.stop_plan(began)),
            None if self.is_optional => Mode::Optional,
            None => Mode::Drain,
        }
    }
}

/// Notifies the work of changes to the followed slots, until the sender is dropped. Calls for one
/// slot are sequential.
pub(crate) async fn follow(
    node: &Node,
    work: Arc<dyn Work>,
    mut followed: watch::Receiver<BTreeSet<u32>>,
) {
    let mut notified = BTreeSet::new();
    let mut last = false;
    loop {
        let desired = match last {
            true => BTreeSet::new(),
            false => followed.borrow_and_update().clone(),
        };
        let mut calls = node.runtime().jobs();
        for slot in desired.symmetric_difference(&notified).copied() {
            let (work, follows) = (Arc::clone(&work), desired.contains(&slot));
            calls.spawn(async move {
                if let Err(reason) = caught(work.follow(slot, follows)).await {
                    warn!(slot, "follower callback failed: {reason}");
                }
            });
        }
        while calls.join_next().await.is_some() {}
        notified = desired;
        if last {
            return;
        }
        last = followed.changed().await.is_err();
    }
}
