//! Runs a slot on its owner: acquire, serve requests, release.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::keeper::Order;
use tiebeam_wire::Term;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::warn;

use super::settings::OrderTerm;
use crate::cluster::leadership::Token;
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::node::runtime::Jobs;
use crate::util::panic::caught;

/// Cleanup timeout after a lost claim: under an eighth of the minimum session TTL. This node learns
/// of the loss a quarter of a TTL before another node can acquire the claim, and half of that
/// margin is reserved for clock drift.
pub(super) const LOST_CLAIM_TIMEOUT: Duration = Duration::from_millis(50);

/// Maximum number of queued calls per slot, and also of concurrent ones: more than enough to
/// saturate a node.
pub(super) const MAX_CALLS: usize = 1024;

/// The work that a node runs for its slots. An internal trait, implemented by each placement
/// pattern.
pub(super) trait Work: Send + Sync + 'static {
    /// Called when this node acquires the slot, and again after an error or panic.
    fn own(&self, slot: u32, token: Token) -> impl Future<Output = Result<(), Term>> + Send;

    /// Runs while the slot is owned. Returns only on failure, with the reason.
    fn hold(&self, slot: u32) -> impl Future<Output = Term> + Send {
        let _ = slot;
        std::future::pending()
    }

    /// Handles a call or a cast for the slot.
    fn request(&self, slot: u32, request: SlotRequest) -> impl Future<Output = ()> + Send {
        let _ = (slot, request);
        async {}
    }

    /// Called when this node starts or stops following the slot.
    fn follow(&self, slot: u32, follows: bool) -> impl Future<Output = ()> + Send {
        let _ = (slot, follows);
        async {}
    }

    /// Waits for a slot that is failing locally and should move to another node. Must be cancel
    /// safe.
    fn next_to_hand_on(&self) -> impl Future<Output = Option<u32>> + Send {
        std::future::pending()
    }

    /// Called when the work fails, before it is retried here or elsewhere.
    fn failed(&self, slot: u32, why: &Term) -> impl Future<Output = ()> + Send {
        let _ = (slot, why);
        async {}
    }

    /// Called as soon as a release begins, even if the slot's work is blocking a thread. Must not
    /// block.
    fn closed(&self, slot: u32) {
        let _ = slot;
    }

    /// Parses a call as an admin request, or returns an immediate reply as `Err`. Returns `None` if
    /// the call is for a slot.
    fn order(&self, request: &Term) -> Option<Result<Order, Term>> {
        Order::parse(request).map(Ok)
    }

    /// Called when another node is about to acquire the slot, or may already have.
    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send;
}

/// A call or a cast.
pub(super) struct SlotRequest {
    pub(super) key: Term,
    pub(super) request: Term,
    /// `None` for a cast.
    pub(super) from: Option<ReplyTo>,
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
pub(super) struct RunnerControl {
    /// Release the slot, for this reason.
    pub(super) release: Option<ReleaseReason>,
    /// Stop immediately.
    pub(super) kill: bool,
}

/// Notifies the work of changes to the followed slots, until the sender is dropped. Calls for one
/// slot are sequential.
pub(super) async fn follow<W: Work>(
    node: &Node,
    work: Arc<W>,
    mut followed: watch::Receiver<BTreeSet<u32>>,
) {
    let mut notified = BTreeSet::new();
    let mut last = false;
    loop {
        let wanted = match last {
            true => BTreeSet::new(),
            false => followed.borrow_and_update().clone(),
        };
        let mut calls = node.runtime().jobs();
        for slot in wanted.symmetric_difference(&notified).copied() {
            let (work, follows) = (Arc::clone(&work), wanted.contains(&slot));
            calls.spawn(async move {
                if let Err(why) = caught(work.follow(slot, follows)).await {
                    warn!(slot, "follower callback failed: {why}");
                }
            });
        }
        while calls.join_next().await.is_some() {}
        notified = wanted;
        if last {
            return;
        }
        last = followed.changed().await.is_err();
    }
}

/// Runs a slot until it is released. Returns an error if its work failed or was killed. None of the
/// work is running after this returns.
///
/// Dropping the future cancels all of the slot's work.
pub(super) async fn run<W: Work>(
    work: &Arc<W>,
    (slot, token): (u32, Token),
    control: watch::Receiver<RunnerControl>,
    (mut requests, mut calls): (mpsc::Receiver<SlotRequest>, Jobs<()>),
    handover: Duration,
) -> Result<(), Term> {
    let mut killed = control.clone();
    let mut releasing = false;
    let ended = tokio::select! {
        biased;
        () = wait_for(&mut killed, |control| control.kill) => None,
        ended = run_slot(work, (slot, token), control, (&mut requests, &mut calls), handover, &mut releasing) => Some(ended),
    };
    end_calls(&mut requests, &mut calls).await;
    if ended.is_none() && !releasing {
        // Only the work can stop what it started. No time is left, so poll it just once.
        let reason = killed.borrow().release.unwrap_or(ReleaseReason::Lost);
        let _ = timeout(Duration::ZERO, caught(work.release(slot, reason))).await;
    }
    ended.unwrap_or_else(|| Err(Term::atom("killed")))
}

/// Runs a slot like [`run`], but cannot be killed. `releasing` becomes true when [`Work::release`]
/// is called.
async fn run_slot<W: Work>(
    work: &Arc<W>,
    (slot, token): (u32, Token),
    mut control: watch::Receiver<RunnerControl>,
    (requests, calls): (&mut mpsc::Receiver<SlotRequest>, &mut Jobs<()>),
    handover: Duration,
    releasing: &mut bool,
) -> Result<(), Term> {
    let lost = |control: RunnerControl| control.release == Some(ReleaseReason::Lost);
    // A graceful release lets `own` finish.
    tokio::select! {
        biased;
        () = wait_for(&mut control, lost) => {}
        owned = caught(work.own(slot, token)) => owned.flatten()?,
    }
    let failed = {
        let mut held = std::pin::pin!(caught(work.hold(slot)));
        loop {
            tokio::select! {
                biased;
                () = wait_for(&mut control, |control| control.release.is_some()) => break None,
                Some(_) = calls.join_next() => {}
                Some(request) = requests.recv(), if calls.len() < MAX_CALLS => {
                    let work = Arc::clone(work);
                    calls.spawn(async move {
                        // After a panic the caller gets no reply, and times out.
                        if let Err(why) = caught(work.request(slot, request)).await {
                            warn!(slot, "a call failed: {why}");
                        }
                    });
                }
                why = &mut held => break Some(why.unwrap_or_else(|panic| panic)),
            }
        }
    };
    if let Some(why) = failed {
        let _ = timeout(handover, caught(work.failed(slot, &why))).await;
        return Err(why);
    }
    requests.close();
    let done = async { while calls.join_next().await.is_some() {} };
    tokio::select! {
        biased;
        () = wait_for(&mut control, lost) => {}
        _ = timeout(handover, done) => {}
    }
    end_calls(requests, calls).await;
    let reason = control.borrow().release.unwrap_or(ReleaseReason::Lost);
    *releasing = true;
    let _ = timeout(handover, caught(work.release(slot, reason))).await;
    Ok(())
}

/// Cancels in-flight calls and rejects queued ones, which their callers retry at the next owner.
async fn end_calls(requests: &mut mpsc::Receiver<SlotRequest>, calls: &mut Jobs<()>) {
    requests.close();
    calls.shutdown().await;
    while let Ok(request) = requests.try_recv() {
        if let Some(from) = request.from {
            let _ = from.reply_term(not_owner(None));
        }
    }
}

/// Waits for a control signal that satisfies `is`.
async fn wait_for(
    control: &mut watch::Receiver<RunnerControl>,
    is: impl Fn(RunnerControl) -> bool,
) {
    // Without a sender this future is about to be dropped.
    if control.wait_for(|control| is(*control)).await.is_err() {
        std::future::pending().await
    }
}

/// Builds `{error, {not_owner, Node}}`, with the current owner or `nil` if unknown.
pub(super) fn not_owner(node: Option<Term>) -> Term {
    let node = node.unwrap_or_else(|| Term::atom("nil"));
    let why = Term::tuple([Term::atom("not_owner"), node]);
    Term::tuple([Term::atom("error"), why])
}
